"""What happens to the boards of a fleet: new code, caps on bytes, wrong clocks and cloned cards."""

import asyncio
import math

from peer.base.tasks import background
from peer.errors import UserError
from tests.support.simulator.status import COPIED, LAG
from tests.support.simulator.story import FOR_GOOD, NODE

CAP = 100_000
"""Bytes a day: the least that a device takes."""
UNDER_WAY = 30_000
"""Bytes that reach a host after its program has ended, and that it therefore cannot count."""
GOODBYE = 10
"""Seconds for which a device at its cap may still say goodbye, as the manual allows."""
DAYS_OFF = 3 * 86_400
_AT_CAP = "this device is offline until"
_TO_THE_1970S = -1_800_000_000
_JUMPS = (90, -90, 3600, -3600, DAYS_OFF, -DAYS_OFF, 400 * 86_400, _TO_THE_1970S)


class DeviceEvents:
    """The part of `Events` that acts out these kinds. Each also checks what it must bring about."""

    def __init__(self):
        self.capped = set()  # names of the sites that have a cap now
        self.cloned = set()  # of those whose state was ever started twice
        self.doubled = set()  # of those whose clone is running
        self.recoded = set()  # of those that have ever got new code with the same tensors

    async def recode(self, site, event):
        """One device gets code with the same tensors. It goes back, or the others follow, perhaps
        but for one. `Meanwhile` judges status, and `CodeOfModels` what the states answer."""
        await self._install_code(site, is_mirrored=True)
        await asyncio.sleep(event.seconds)
        if event.detail % 4 == 0:
            await self._install_code(site, is_mirrored=False)
            return
        others = [other for other in self.world.sites.values() if other is not site]
        for other in others[1:] if event.detail % 4 == 1 else others:
            await self._install_code(other, is_mirrored=True)
            await asyncio.sleep(event.detail % 7)

    async def _install_code(self, site, *, is_mirrored):
        async with self._busy[site.name]:
            if site.is_running and site.name not in self.ended:
                await site.stop()
                self.world.note(f"{site} gets {'mirrored' if is_mirrored else 'the first'} code")
                self.recoded.add(site.name)
                site.code = site.code._replace(is_mirrored=is_mirrored)
                site.start()

    async def jump(self, site, event):
        """The clock jumps, and perhaps back again. The promises must hold all the same."""
        before = site.host.clock
        site.set_clock(_JUMPS[event.detail % len(_JUMPS)])
        if event.seconds is not FOR_GOOD:
            await asyncio.sleep(event.seconds)
            site.set_clock(before)

    async def boot(self, site, event):
        """A power cut, after which the board has the time of that cut until its clock is set."""
        before = site.host.clock
        await site.kill()
        await asyncio.sleep(event.seconds)
        site.set_clock(before - event.seconds)
        self._start_after_kill(site)
        await asyncio.sleep((1, 5, 30)[event.detail % 3])
        site.set_clock(before)

    async def cap(self, site, event):
        """A cap is given once. It holds over a restart without it, and ends only with the day."""
        await site.stop()
        self.world.note(f"{site} gets a cap of {CAP} bytes")
        self.capped.add(site.name)
        async with background() as start:
            start(self._check_silence_at_cap(site), "cap")
            site.settings["daily_bytes"] = CAP
            site.start()
            await asyncio.sleep(event.seconds)
            del site.settings["daily_bytes"]
            await (site.kill() if event.detail % 2 else site.stop())
            warnings = len(site.logged(_AT_CAP))
            site.start()
            await asyncio.sleep(LAG)
        is_at_cap = len(site.logged(_AT_CAP)) > warnings
        if is_at_cap and site.host.clock != _TO_THE_1970S and event.detail % 3:
            await self._boot_days_later(site)
        await site.stop()
        self.world.note(f"the cap of {site} is lifted")
        site.settings["daily_bytes"] = "none"  # at every start, since a backup may have the cap
        self.capped.remove(site.name)
        if site.error is None:
            self._start_after_kill(site)  # the node may have missed its farewell

    async def _check_silence_at_cap(self, site):
        """Fail if the host goes on moving bytes after its cap and the time for a goodbye."""
        at_cap = site.host.moved + CAP + UNDER_WAY
        await self.world.until(lambda: site.host.moved > at_cap, math.inf)
        await asyncio.sleep(GOODBYE)
        most = site.host.moved + UNDER_WAY // 3
        await self.world.until(lambda: site.host.moved > most, math.inf)
        raise AssertionError(f"{site} goes on sending beyond its cap")

    async def _boot_days_later(self, site):
        """To the board, it is all the same whether the days have passed for the others, too."""
        days = len(site.logged("a new day of bytes"))
        await site.stop()
        site.start()
        await asyncio.sleep(5)
        site.set_clock(site.host.clock + DAYS_OFF)
        await asyncio.sleep(LAG)
        has_new_day = len(site.logged("a new day of bytes")) > days
        assert has_new_day or not site.is_running, f"the days off do not count at {site}"

    async def clone(self, site, event):
        """A copy of the state, fresh or some seconds old, is started on another host."""
        if not (site.has_model and site.row and (rounds := site.rounds)):
            return
        clone = self.world.clone(site)
        await asyncio.sleep(event.seconds * (event.detail % 2))
        # A change would restart both, after which either may be the later one.
        async with self._busy[NODE]:
            await asyncio.sleep(5)
            if site.rounds is rounds and site.name not in self.ended:
                self.cloned.add(site.name)
                self.doubled.add(site.name)
                await self._run_clone(site, clone)
                self.doubled.remove(site.name)

    async def _run_clone(self, site, clone):
        must_exit = True
        clone.start()
        for _ in range(LAG):
            must_exit &= self.is_sound(site) and bool(site.rounds)
            must_exit &= self.has_good_link(site) and self.has_good_link(self.world.node)
            if not clone.is_running:
                break
            await asyncio.sleep(1)
        has_exited = isinstance(clone.error, UserError) and "is a copy" in clone.error.message
        await clone.kill()
        if must_exit:
            assert has_exited, f"the clone of {site} has not exited as a copy: {clone.error!r}"
            said = await self.world.status()
            assert site.row.index in said.peers_with(COPIED), f"no copy is named: {said.text}"
            assert said.code == 1, said.text

    def check_copies(self, said):
        """Assert that status calls no restart, backup or clock a copy."""
        cloned = {self.world.sites[name].row.index for name in self.cloned}
        assert said.peers_with(COPIED) <= cloned, f"nobody has made that copy: {said.text}"

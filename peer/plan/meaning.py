"""What a plan's keys mean: each rule that follows from them has its one definition here."""

from __future__ import annotations

from peer.plan.catalog import FLOWER, LANGUAGE_MODEL, OWN, model_of
from peer.plan.keys import OPEN_PLACES, RENEWAL, PlanKeys
from peer.plan.methods import AUTO, BY_SUMS, USUAL_GATE, MethodTraits, traits_of
from peer.plan.module_settings import MODULE_QUANTISATION
from peer.plan.periods import ENDLESS, OPEN, Periods
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import TablePlan, TaskPlan
from peer.plan.tables.partition import clusters_by_sizes
from peer.plan.tables.pretrained import USUAL_RANK, LoraPlan
from peer.plan.tables.protection import DefencePlan

LEAST_GATED = 4
"""Training samples from which on a peer can hold out one for the gate."""


class PlanMeaning(PlanKeys):
    """A plan's keys, and what follows from them together with the defaults of its method."""

    @property
    def places(self) -> int:
        """The number of indices: n, or `OPEN_PLACES` where the membership is open."""
        return self.n or OPEN_PLACES

    @property
    def last(self) -> int:
        """The last round of live peers: T unless they go on, `ENDLESS` with open rounds."""
        return ENDLESS if self.until == "open" else self.until or self.rounds

    @property
    def horizon(self) -> int:
        """The last round that an honest peer can be in. Once a plan goes on, its end may move."""
        return self.rounds if self.until is None else ENDLESS

    @property
    def rolls(self) -> bool:
        """Whether models forget what they learned more than about T rounds ago."""
        return self.until == OPEN if self.rolling is None else self.rolling

    @property
    def periods(self) -> Periods:
        """The rounds that end with a usable model."""
        every = self.renew or (RENEWAL if self.rolls else self.rounds)
        return Periods(self.rounds, every, self.last)

    @property
    def t1(self) -> int:
        """T1: rounds of stage 1; the method's share of the rounds unless the plan says."""
        return self.matching.t1 or max(1, int(self.rounds * self.traits.t1_share))

    @property
    def traits(self) -> MethodTraits:
        """What the plan's method is."""
        own = traits_of(self.method)
        return BY_SUMS.get(self.method, own) if self.by_sums else own

    @property
    def by_sums(self) -> bool:
        """Whether nothing that is computed from a site's rows leaves it but in masked sums."""
        return self.share == "sums"

    @property
    def averages(self) -> bool:
        """Whether all networks are averaged by masked sums. Under `epsilon` they stay at home."""
        return self.traits.family == "sums" and not self.epsilon

    @property
    def has_noise(self) -> bool:
        """Whether all that leaves a site is differentially private."""
        return bool(self.epsilon) or self.privacy.enabled

    @property
    def budget(self) -> float:
        """The epsilon that a site may spend, if the plan `has_noise`."""
        return self.epsilon or self.privacy.epsilon

    @property
    def hides_scores(self) -> bool:
        """Whether a site's scores, verdict and summary of errors stay on the device."""
        return self.by_sums or self.privacy.enabled

    @property
    def c(self) -> int:
        """Number of models that a coordinator keeps from the start: of IFCA as many as the
        partition has clusters unless the plan says, else one."""
        several = self.central.clusters or self.partition.clusters
        return several if self.traits.several_models else 1

    @property
    def permutes(self) -> bool:
        """Whether peers permute what they send to the coordinator."""
        return self.traits.sends_updates and self.cfl.permute

    @property
    def quorum(self) -> int:
        """How many peers must be present before round 1."""
        least = min(LEAST_MEMBERS, self.places) if self.by_sums else 2
        return max(least, self.min_peers or self.n)

    @property
    def lockstep(self) -> bool:
        """Whether every exchange of round t uses exactly the snapshots of round t."""
        return self.network.staleness == 0

    @property
    def gated(self) -> bool:
        """Whether peers judge what they receive by samples that they hold out."""
        return self._has_gate and not self.traits.is_alone

    @property
    def judges_by_loss(self) -> bool:
        """Whether a Flower app's evaluation is to give the losses of other peers' models. `auto`
        compares its updates instead, unless the plan asks for a gate or for a module's rounds."""
        if self.method == AUTO:
            return bool(self.defence.gate) or self.tailors_rounds
        return self.traits.chooses_by_loss or self.traits.gate is not None or self.gated

    @property
    def _has_gate(self) -> bool:
        if self.defence.gate is None:
            # A method's own blend has validation samples, which serve it in the gate's place.
            replaced = self.traits.blend and self.blends
            return self.traits.gate is not None and not self.privacy.enabled and not replaced
        return self.defence.gate

    @property
    def defence_in_use(self) -> DefencePlan:
        """The defence, with the method's own gate and its numbers where the plan says nothing.

        With privacy no method has a gate of its own: its answers are not covered by epsilon.
        """
        numbers = vars(self.defence.gate_numbers(self.traits.gate or USUAL_GATE))
        update = {f"gate_{name}": value for name, value in numbers.items()}
        return self.defence.model_copy(update={"gate": self._has_gate, **update})

    def held_out(self, samples: int) -> int:
        """How many of a peer's training samples are held out, for the gate or for the method.

        [choice] Of at least 4 samples at least one; of fewer none.
        """
        if not (self.gated or self.traits.validates) or samples < LEAST_GATED:
            return 0
        numbers = self.defence.gate_numbers(self.traits.gate or USUAL_GATE)
        return min(numbers.samples, max(1, int(samples * numbers.share)))

    def cluster_of(self, index: int) -> int:
        """Cluster by which a peer's data are dealt and transformed: the assigned one, or else index
        mod K, or by the partition's sizes. [choice] These two balance any first m peers."""
        if self.partition.assignment is not None:
            return self.partition.assignment[index]
        if self.partition.sizes is None:
            return index % self.partition.clusters
        return clusters_by_sizes(self.partition.sizes, self.n)[index]

    @property
    def knows_clusters(self) -> bool:
        """Whether the partition makes the true clusters. Of data that peers bring themselves, and
        that it neither transforms nor deals by their groups, nobody knows them."""
        return self.partition.makes_clusters or (self.partition.kind == "none" and self.data != OWN)

    @property
    def describes_data(self) -> bool:
        """Whether the plan has [task], [table] or sites. Then tables are always scaled, and only
        the labels that occur are classes."""
        return self.partition.kind == "sites" or (self.task, self.table) != (
            TaskPlan(),
            TablePlan(),
        )

    def name_of(self, index: int) -> str:
        """Name of a peer for people: that of its site, else its index."""
        names = self.devices or self.partition.names or ()
        return (names[index] if index < len(names) else "") or str(index)

    @property
    def has_names(self) -> bool:
        """Whether peers have names of devices or of sites."""
        return bool(self.devices or self.partition.names)

    def true_cluster(self, index: int) -> int | None:
        """True cluster of a peer, None where nobody knows it."""
        return self.cluster_of(index) if self.knows_clusters else None

    def sketch_buckets(self, trainable: int) -> int:
        """CountSketch length for a model of `trainable` values.

        [choice] min(4096, e // 16), at least 64, unless the method has its own: g's and h's sketch
        together then cost an eighth of a model or less, and hidden label swaps, whose clusters
        differ by little, are still seen.
        """
        given = self.matching.sketch_buckets or self.traits.sketch_buckets
        return given or max(64, min(4096, trainable // 16))

    @property
    def merge(self) -> str | None:
        """Whom peers average with in the last rounds: the `bag` or `all`; None: as always."""
        own = self.matching.merge or self.traits.merge
        return None if own == "none" or not self.traits.reads("matching.merge") else own

    @property
    def outer_momentum(self) -> float:
        """beta of `peer.rounds.rules.outer_step`, 0 where there is none."""
        own = self.matching.outer_momentum
        if own is None or not self.traits.reads("matching.outer_momentum"):
            holds = self.traits.momentum_with_adamw or self.training.optimiser == "sgd"
            return self.traits.outer_momentum if holds or self.tailors_blend else 0.0
        return own

    def outer_momentum_in(self, t: int) -> float:
        """beta in round t: 0 in those that merge at the end."""
        merging = self.merge is not None and self.periods.merges(t, self.matching.merge_rounds)
        return 0.0 if merging else self.outer_momentum

    @property
    def ema(self) -> float:
        """Weight of the past in the moving average of a peer's models, 0 where there is none."""
        return (self.matching.ema or 0.0) if self._gossip_reads("matching.ema") else 0.0

    @property
    def proximal(self) -> float:
        """lambda of Ditto's personal model, 0 where there is none."""
        given = self.matching.proximal if self._gossip_reads("matching.proximal") else None
        return given or self.traits.proximal

    @property
    def has_personal_model(self) -> bool:
        """Whether a peer evaluates and exports another model than the one that it shares."""
        return bool(self.ema or self.proximal)

    @property
    def keeps_part_of_network(self) -> bool:
        """Whether each site keeps some of the network's tensors to itself."""
        return bool(self.training.personal) or self.training.statistics == "local"

    @property
    def adapter(self) -> LoraPlan | None:
        """The LoRA adapter with its rank and alpha; None where a base is frozen, or there is
        none."""
        rank = self.lora.rank or (USUAL_RANK if self.task.kind == LANGUAGE_MODEL else 0)
        if not rank:
            return None
        # [choice] alpha = 2 r, so that the adapter's scale does not depend on its rank.
        return self.lora.model_copy(update={"rank": rank, "alpha": self.lora.alpha or 2.0 * rank})

    @property
    def prior(self) -> bool:
        """Whether peers have a personal prior. A method's own is off where none can be."""
        if self.training.prior is not None:
            return self.training.prior
        can = self.task.kind == "classification" and model_of(self.model).library != "sklearn"
        comes_with_blend = self.tailors_blend and "prior" in self.training.tailor
        is_wanted = self.traits.prior or comes_with_blend
        return is_wanted and can and not (self.privacy.enabled or self.adapter)

    @property
    def blends(self) -> bool:
        """Whether peers choose their final model among candidates. A method's own blend is off
        where none can be."""
        if self.model == FLOWER:  # an app gives no predictions
            return False
        if self.final.blend is not None:
            return self.final.blend or self.final.single_network
        can = self.task.kind != "custom" and not (self.privacy.enabled or self.adapter)
        return self.final.single_network or ((self.traits.blend or self._wants_sums) and can)

    @property
    def tailors_blend(self) -> bool:
        """Whether the peers end with the candidates for a user's module."""
        return self.tailored and self.blends and not self.has_noise

    @property
    def keeps_optimiser(self) -> bool:
        """Whether a user's module has one AdamW for its first T rounds, and not one a round."""
        training = self.training
        is_adamw = training.optimiser != "sgd" and not self.privacy.enabled
        return self.tailored and training.cosine and is_adamw

    @property
    def groups_by_gain(self) -> bool:
        """Whether the peers match by `peer.matching.auto.gated_panm`, so that their bags are the
        groups that pay."""
        return self.method == AUTO and not (self.by_sums or self.privacy.enabled)

    @property
    def tailors_rounds(self) -> bool:
        """Whether the rounds of `auto` have its refinements for a user's module."""
        return self.groups_by_gain and self.tailors_blend

    @property
    def has_sums(self) -> bool:
        """Whether peers fit common models from masked sums, if their data are of that kind."""
        is_apart = self.final.single_network or self.traits.is_alone or self.privacy.enabled
        return (self._wants_sums or self.by_sums) and self.blends and not is_apart

    @property
    def finds_groups(self) -> bool:
        """Whether a fit of the common models also looks for groups of sites."""
        return self.final.groups and self.has_sums and not self.epsilon

    @property
    def _wants_sums(self) -> bool:
        return self.final.sums or bool(self.epsilon)

    def renews_sums(self, after: int, t: int) -> bool:
        """Tell whether a peer sees to its common models before it trains in round t; its last round
        was `after`. It does so before it first weighs its candidates, and when a period ends."""
        return self.has_sums and (after <= self.validated_until < t or self.periods.ends(t))

    @property
    def validated_until(self) -> int:
        """The last round that leaves out the validation samples of a blend; 0 without one.

        [choice] Half of the rounds: the other half is left to learn from these samples, too. A
        rolling plan weighs its candidates again and again, so its rounds never train on them.
        """
        if not self.blends:
            return 0
        return ENDLESS if self.rolls else (self.rounds + 1) // 2

    def validation(self, samples: int) -> int:
        """How many of a peer's training samples validate a blend. [choice] A fifth, up to 2,000.

        An adaptive plan takes at least three from nine samples on. A site with fewer shares no
        errors, so sites that are all so small would each have to weigh their models alone.
        """
        least = 3 if self.adaptive and samples >= 9 and not self.has_noise else 0
        return min(max(samples // 5, least), 2000) if self.blends else 0

    @property
    def has_verdict(self) -> bool:
        """Whether peers train alone as well, and compare."""
        if self.final.verdict is not None:
            return self.final.verdict
        return self.keeps_better if self.model == FLOWER else self.blends

    @property
    def keeps_better(self) -> bool:
        """Whether a peer with a Flower app exports its model alone if that scores better. This is
        all that an app can have of a blend, and it must be asked for."""
        return bool(self.final.blend)

    @property
    def quantisation(self) -> float:
        """The step of `peer.network.wire.quantisation`, 0 where models are not quantised."""
        if not self.traits.reads("network.quantisation") or self.network.precision != "float32":
            return 0.0
        given = self.network.quantisation
        own = MODULE_QUANTISATION if self.tailors_rounds else self.traits.quantisation
        return own if given is None else given

    @property
    def sends_changes(self) -> bool:
        """Whether peers round with error feedback, and steady partners get only the change."""
        return self.tailors_rounds and bool(self.quantisation)

    @property
    def options(self) -> dict[str, str | float]:
        """The keys that are on, of those that any method among peers can have."""
        names = ("merge", "outer_momentum", "ema", "quantisation")
        found = {name: getattr(self, name) for name in names if not self.traits.is_central}
        return {name: value for name, value in found.items() if value}

    def _gossip_reads(self, key: str) -> bool:
        return not self.traits.is_central and self.traits.reads(key)

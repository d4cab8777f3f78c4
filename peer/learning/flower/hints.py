"""What a user can do about an app's own server code. The commands in it are whole ones, so Python
does not reword their options."""

from peer.wording import either

BY_FLOWER = either("run it with Flower, by simulate compare --flower APP --methods flower")
NAME_A_RULE = (
    'name the peers\' rule in a plan, as rule = "median" or "mean" under [defence]; '
    "a simulation's plan also needs n"
)
CHECK = either(
    "simulate run --flower APP --out DIR checks it; give DIR/plan.toml to bootstrap init --plan, "
    "or copy its app_server and [defence] into the fleet's plan"
)
NO_REPLIES = "a device has no replies of others, so a config that rests on these is wrong"
UNCHECKED = f"the ServerApp's own code is unchecked, and {NO_REPLIES}; {CHECK}"

"""What a user can do about an app's own server code. The commands in it are whole ones, so Python
does not reword their options."""

from peer.wording import either

BY_FLOWER = "run it with Flower, as simulate compare --methods flower does"
NAME_A_RULE = 'name a rule for the peers, as rule = "median" or "mean" under the plan\'s [defence]'
CHECK = either(
    "simulate run --flower APP --out DIR checks it, and writes DIR/plan.toml for "
    "bootstrap init --plan"
)
NO_REPLIES = "a device has no replies of others, so a config that rests on these is wrong"
UNCHECKED = f"the ServerApp's own code is unchecked, and {NO_REPLIES}; {CHECK}"

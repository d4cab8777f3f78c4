# What `peer health --finished` says of a running container, without a second of Python's imports.
#   probe.sh          exits with 0 unless the peer or node is frozen
#   probe.sh ready    and only if it has also found a peer, and is not stuck
state=${PANMESH_STATE:-/state}
[ ! -L /tmp/state ] || state=${PANMESH_STATE:-/tmp/state}  # see hold-state.sh
[ ! -d "$state/replica-0" ] || replicas='replica-*'

for file in "$state"/${replicas:-.}/health.json; do
  # A finished peer writes no more.
  grep -qs '"done": true' "$file" && continue
  [ -n "$(find "$file" -newermt '75 seconds ago')" ] || exit 1
  ! grep -q '"stopped": true' "$file" || exit 1
  [ "${1:-}" != ready ] || grep -q '"ready": true' "$file" || exit 1
done

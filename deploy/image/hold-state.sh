# Runs a peer of docker-compose.yml with a folder of the shared volume as its state.
# Compose can name no volume for each replica, and `down` would lose one without a name.
set -e
states=${STATES:-/states} own=${OWN_VOLUME:-/state} container=${HOSTNAME:-$(uname -n)}

# The peer inherits the lock, and holds it until it ends.
hold() {
  mkdir -p "$1"
  exec 9>>"$1/container"
  flock --nonblock 9
}

# A container that starts again takes the folder that it had, since it may have mounts of its own.
last=$(grep -lsx "$container" "$states"/*/container | head -n 1)
state=${last%/container} number=0
until [ -n "$state" ] && hold "$state"; do
  state=$states/$number number=$((number + 1))
done
echo "$container" >"$state/container"

# Up to release 0.8.0, the state lay in the container's own volume. Its identity is copied last.
if [ -e "$own/identity.json" ] && [ ! -e "$state/identity.json" ]; then
  find "$own" -mindepth 1 -maxdepth 1 ! -name identity.json -exec cp -a -t "$state" {} +
  cp -a "$own/identity.json" "$state"
fi

ln -sfn "$state" "${TMPDIR:-/tmp}/state"  # for probe.sh and docker compose exec
exec "$@" "--state=$state"

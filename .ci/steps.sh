# Steps with time limits, for .ci/run to source. A step may run in the background.
ledger=$(mktemp -d)
trap 'rm -rf "$ledger"' EXIT
touch "$ledger/verdicts"

# step NAME SECONDS COMMAND...: run it once. It fails unless it ends with 0 within the limit.
step() {
  local name=$1 limit=$2 began=$SECONDS code=0 verdict
  shift 2
  echo "== $name, for at most $limit s: $*"
  # Until there is a verdict the step counts as failed, in case this shell is killed.
  touch "$ledger/failed-$name"
  timeout --kill-after 30 "$limit" "$@" &
  local group=$!
  trap 'kill -- "-$group"; exit 1' INT TERM
  wait "$group" || code=$?
  trap - INT TERM
  # timeout leads a process group: what the step left running would slow the next one.
  kill -KILL -- "-$group" 2>/dev/null
  case $code in
    0) verdict=passed && rm "$ledger/failed-$name" ;;
    124 | 137) verdict="FAILED, cut off" ;;
    *) verdict="FAILED with exit code $code" ;;
  esac
  echo "== $name $verdict after $((SECONDS - began)) s" | tee -a "$ledger/verdicts"
  return "$code"
}

# not_run NAME REASON: say so now, and again at the end.
not_run() {
  echo "== $1 NOT RUN: $2" | tee -a "$ledger/verdicts"
}

# temporary_files_in FOLDER GIB: make a TMPDIR there, if it has the room and lets programs run. The
# tests replace small files all the time, and a worker that waits for a disk leaves a core idle.
temporary_files_in() {
  if [ "$(df --output=avail --block-size=1G "$1" | tail -n 1)" -ge "$2" ] &&
    [[ $(findmnt --noheadings --output OPTIONS --target "$1") != *noexec* ]]; then
    temporary=$(mktemp -d -p "$1" XXX) && chmod 1777 "$temporary" || exit 1
    trap 'rm -rf "$ledger" "$temporary"' EXIT
    export TMPDIR=$temporary
  fi
  echo "== temporary files are in ${TMPDIR:-/tmp}"
}

# first_verdict: tell how the steps that have ended so far went. The run goes on either way.
first_verdict() {
  local verdict=green
  if grep --quiet FAILED "$ledger/verdicts"; then
    verdict=RED
  fi
  echo "== first verdict after $SECONDS s: $verdict"
  cat "$ledger/verdicts"
}

# finish: repeat all verdicts, and exit with 0 only if no step has failed.
finish() {
  wait
  echo "== summary after $SECONDS s"
  cat "$ledger/verdicts"
  ! compgen -G "$ledger/failed-*" >/dev/null
  exit
}

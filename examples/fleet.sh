#!/usr/bin/env bash
# A fleet on one machine: a bootstrap node, and four devices that train the module of net.py.
# Their states stay in a new folder under runs/. PORT is where the node listens.
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT

mkdir -p runs
folder=$(mktemp -d runs/fleet-XXXX)
cp "$(dirname "$0")/net.py" "$folder"  # code never travels, so each device needs its copy
cd "$folder"

bootstrap init fleet --model custom --min-peers 4 --rounds 15 --listen "127.0.0.1:${PORT:-7700}"
bootstrap invite devices --uses 4 --out fleet.ticket
bootstrap --state fleet --exit-when-done &

site=0
for name in north south east west; do
  peer --bootstrap fleet.ticket --model net:Net --data "net:loaders($site)" \
    --state "$name" --name "$name" --quiet &
  site=$((site + 1))
done

for process in $(jobs -p); do
  wait "$process"
done
echo "The devices' states are in $folder."

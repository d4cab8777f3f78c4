#!/usr/bin/env bash
# Three devices fine-tune the LoRA of adapter.py, and answer.py loads the result with peft alone.
# All stays in a new folder under runs/. PORT is where the node listens.
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT

mkdir -p runs
folder=$(mktemp -d runs/lora-XXXX)
cp "$(dirname "$0")"/*.py "$folder"
cd "$folder"

bootstrap init fleet --model custom --metric loss --direction min --min-peers 3 --rounds 4 \
  --listen "127.0.0.1:${PORT:-7700}"
bootstrap invite devices --uses 3 --out fleet.ticket
bootstrap --state fleet --exit-when-done &

site=0
for name in north south west; do
  peer --bootstrap fleet.ticket --model adapter:network --data "adapter:loaders($site)" \
    --train adapter:train --evaluate adapter:evaluate --state "$name" --name "$name" --quiet &
  site=$((site + 1))
done

for process in $(jobs -p); do
  wait "$process"
done

python -c 'import adapter, panmesh
panmesh.load_model("north", model=adapter.network).network().save_pretrained("result")'
echo "The adapter is in $folder/result. It writes:"
python answer.py

# Makes the image's environment with the torch of TORCH_INDEX, and has every later pip keep that torch.
set -eu
python3 -m venv /opt/panmesh
configure() { pip config --quiet --site set "$@"; }
configure global.no-cache-dir true
configure global.disable-pip-version-check true

pip install --no-compile --constraint constraints.txt ${TORCH_INDEX:+--index-url "$TORCH_INDEX"} torch

pip list --format freeze | grep '^torch==' > /opt/panmesh/constraints.txt
configure install.constraint /opt/panmesh/constraints.txt
if [ -n "$TORCH_INDEX" ]; then
  # PyPI's builds of these two work only beside PyPI's torch.
  configure install.find-links "${TORCH_INDEX%/}/torchvision/ ${TORCH_INDEX%/}/torchaudio/"
fi

# Runs a command of docker-compose.yml where modules and files are looked for: in FOLDER, if it is set.
set -e
if [ -n "$FOLDER" ] && [ -n "$PANMESH_FLOWER" ]; then
  # Apps save and download beside their code, and FOLDER is read-only. So each container works in its
  # own tree of links. What cannot be read is left out, and so are environments such as .venv.
  cd /project
  find . -type l -lname '/own/*' -delete
  find /own -mindepth 1 -maxdepth 1 -name '.*' -exec ln -s -t . {} + 2>/dev/null || true
  cp --recursive --symbolic-link --no-clobber --no-preserve=mode /own/* . 2>/dev/null || true
elif [ -n "$FOLDER" ]; then
  cd /own
fi
exec "$@"

# Ends a layer that has installed libraries: a later layer could only hide their unused files.
set -eu
cd /opt/panmesh/lib/python3*/site-packages

# Headers need a compiler. Of torch's programs, a DataLoader's workers start one.
rm -rf torch/include torch/share/cmake torch/test pyarrow/include pyarrow/src
find torch/bin -mindepth 1 ! -name torch_shm_manager -delete
# Arrow's RPC framework, and zstandard's binding for PyPy.
rm -f pyarrow/*flight* zstandard/_cffi.*
# Only libraries that are known to import none of their tests. Some releases of numpy do.
for library in matplotlib mpl_toolkits networkx opacus pyarrow scipy sklearn sympy; do
  [ ! -d "$library" ] || find "$library" -type d -name tests -prune -exec rm -r {} +
done

# The containers are read-only, so each start would compile again whatever lacks its bytecode. Like
# pip, this passes over files that are for other versions of Python.
python -W ignore -m compileall -qq -j 0 -x '/tests/|/testing/_internal/' . || true

# A project that keeps its packages in src/ can be imported as if it were installed.
echo /own/src > own-project.pth
# The image's user may then run pip. Files keep their owner, or this layer would copy them all.
find /opt/panmesh -type d ! -user panmesh -exec chown panmesh {} +

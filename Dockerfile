# A peer (the entry point), and `bootstrap` and `simulate`, in one image without build tools.
#   docker build --tag panmesh .
# A bare "torch" on Linux is the CUDA build, gigabytes of it: TORCH_INDEX names where the CPU build
# is taken from. Empty: wherever pip looks anyway.
ARG PYTHON_IMAGE=python:3.11-slim-bookworm

# The libraries are a gigabyte. They come before the source, so a change of it installs none anew.
FROM ${PYTHON_IMAGE} AS libraries
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
RUN python3 -m venv /opt/panmesh
WORKDIR /src
# pip would compile on one core, and also the libraries' own tests, which no peer imports. Like pip,
# the build passes over files that are for other versions of Python.
ARG INSTALL="/opt/panmesh/bin/pip install --no-cache-dir --no-compile"
ARG COMPILE="python3 -W ignore -m compileall -qq -j 0 -x /tests/ /opt/panmesh/lib"
# torch in a layer of its own: it is by far the largest and changes least.
COPY constraints.txt ./
RUN $INSTALL --constraint constraints.txt ${TORCH_INDEX:+--index-url "$TORCH_INDEX"} torch \
    && { $COMPILE || true; }
# pip installs a project's dependencies only with the project, so it gets one without any source.
COPY pyproject.toml LICENSE ./
ARG EXTRAS=dp,prometheus,web
RUN touch README.md panmesh.py \
    && $INSTALL --constraint constraints.txt ".[$EXTRAS]" \
    && /opt/panmesh/bin/pip uninstall --yes --quiet panmesh setuptools pip \
    && rm -r /src/* \
    && { $COMPILE || true; }

FROM libraries AS build
RUN /opt/panmesh/bin/python -m ensurepip --default-pip
COPY pyproject.toml README.md LICENSE panmesh.py ./
COPY peer peer
COPY bootstrap bootstrap
COPY simulations simulations
RUN /opt/panmesh/bin/pip install --no-cache-dir --no-deps --root /own .

FROM libraries
RUN useradd --system --uid 10001 --no-create-home --home-dir /state panmesh \
    && install --directory --owner panmesh --group panmesh --mode 0700 /state /federation /authority
COPY --from=build /own/opt/panmesh /opt/panmesh
# One thread a peer: containers share the machine's cores, and one thread repeats bit by bit.
ENV PATH=/opt/panmesh/bin:$PATH \
    OMP_NUM_THREADS=1 \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    MPLCONFIGDIR=/tmp/matplotlib
USER panmesh
WORKDIR /state
VOLUME /state
EXPOSE 7700 7701 7780
ENTRYPOINT ["peer"]
CMD ["--help"]

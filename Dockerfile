# A peer (the entry point), and `bootstrap` and `simulate`, in one image with pip and no compiler.
#   docker build --tag panmesh .
#   docker build --tag panmesh --build-arg FOLDER=./mine .    with that folder's requirements
# A bare "torch" on Linux is the CUDA build, gigabytes of it: TORCH_INDEX names where the CPU build
# is taken from. Empty: wherever pip looks anyway.
ARG PYTHON_IMAGE=python:3.11-slim-bookworm

# The libraries are a gigabyte. They come before the source, so a change of it installs none anew.
FROM ${PYTHON_IMAGE} AS libraries
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
RUN useradd --uid 10001 --no-create-home --home-dir /state panmesh \
    && install --directory --owner panmesh --group panmesh --mode 0700 \
        /state /states /federation /authority /packages /project
ENV PATH=/opt/panmesh/bin:$PATH
WORKDIR /src
COPY constraints.txt deploy/image/install-torch.sh deploy/image/tidy.sh ./
# torch in a layer of its own: it is by far the largest and changes least.
RUN sh install-torch.sh && sh tidy.sh
# pip installs a project's dependencies only with the project, so it gets one without any source.
COPY pyproject.toml lock.txt LICENSE ./
ARG EXTRAS=dp,prometheus,web
RUN touch README.md panmesh.py \
    && pip install --no-compile --constraint constraints.txt --constraint lock.txt \
        ".${EXTRAS:+[$EXTRAS]}" \
    && pip uninstall --yes --quiet panmesh \
    && echo "$EXTRAS" > /opt/panmesh/extras.txt \
    && sh tidy.sh \
    && rm -r /src/*

FROM libraries AS build
COPY pyproject.toml README.md LICENSE panmesh.py ./
COPY peer peer
COPY bootstrap bootstrap
COPY simulations simulations
RUN pip install --no-deps --no-warn-script-location --root /built .
# Only a list leaves this stage, so the user's packages stay cached until that list changes.
COPY . /checkout
ARG FOLDER=
ARG REQUIREMENTS=
ARG PANMESH_FLOWER=
RUN python -m bootstrap.cli.packages list > /requirements.txt

FROM libraries
COPY --from=build /requirements.txt /opt/panmesh/requirements.txt
USER panmesh
RUN [ ! -s /opt/panmesh/requirements.txt ] || pip install --requirement /opt/panmesh/requirements.txt
COPY --from=build --chown=panmesh /built/opt/panmesh /opt/panmesh
COPY --chown=panmesh deploy/image/enter.sh deploy/image/hold-state.sh deploy/image/probe.sh /opt/panmesh/
# One thread a peer: containers share the machine's cores, and one thread repeats bit by bit.
ENV OMP_NUM_THREADS=1 \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    MPLCONFIGDIR=/tmp/matplotlib
WORKDIR /state
VOLUME /state
EXPOSE 7700 7701 7780
ENTRYPOINT ["peer"]
CMD ["--help"]

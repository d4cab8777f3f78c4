# The image panmesh with a whole project in /own, and with its requirements. The folder may be anywhere.
#   docker build --file deploy/image/project.Dockerfile --tag mine FOLDER
# A .dockerignore in that folder keeps data and keys out of the image.
ARG IMAGE=panmesh
FROM ${IMAGE}
COPY --chown=panmesh . /own
ARG REQUIREMENTS=
ARG PANMESH_FLOWER=
RUN python -I -m bootstrap.cli.packages into-image
WORKDIR /own

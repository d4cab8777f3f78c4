"""One Flower app, run by Flower and by panmesh. This folder is also that app."""

"""Modules of release f270cb2. This folder is on `peer.__path__`: `node` is `peer.node`."""

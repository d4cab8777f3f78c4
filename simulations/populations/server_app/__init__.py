"""Runs a Flower app as Flower would: its real ServerApp against its ClientApps, in a dry run."""

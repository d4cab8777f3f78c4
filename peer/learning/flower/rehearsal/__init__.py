"""The dry run of an app's ServerApp, which shows its configs and what it makes of replies."""

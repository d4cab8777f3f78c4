"""Converts what earlier releases have stored. No other folder names a release or branches on one.

Each file is for one format, and has a function for each version that changed it. They work on raw
JSON, TOML and arrays, and never on today's classes, so that a step stays right when those change.
A reader passes what it has read through its format's steps, in memory. A program that goes on
writing to a state first copies it, and then stores it in today's format.
"""

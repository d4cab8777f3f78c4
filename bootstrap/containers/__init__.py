"""What the containers make of a user's folder and variables: packages, settings and a plan.

`bootstrap/cli/compose.py` has the steps, and `Requirements` in `requirements.py` reads the
dependencies.
"""

"""What the containers make of a user's folder and variables: packages, settings and a plan."""

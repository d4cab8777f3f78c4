"""`simulate sites`: one peer per site of the user's tables, beside what sites reach alone."""

"""The meeting point of a federation: it hands out the plan and indices, and lists present peers."""

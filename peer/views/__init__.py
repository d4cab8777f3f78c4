"""What people see of a federation: terminals, the live page, and trackers."""

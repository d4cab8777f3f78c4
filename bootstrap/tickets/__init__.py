"""A federation with tickets at its bootstrap node: its directory, its first plan, the invitations,
and the admission of devices."""

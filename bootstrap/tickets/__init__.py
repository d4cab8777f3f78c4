"""A federation with tickets at its bootstrap node: its directory, its first plan, the invitations,
and the admission of devices.

A ticket is checked by `_valid` in `invitations.py`. A device reads it as `Ticket` in
`peer/network/security/ticket.py`, and uses it by `redeem` in `peer/joining/by_ticket.py`.
`bootstrap change` alters the plan by `changed_plan.py`, and a device's model by `retire_model` in
`peer/storage/generations.py`.
"""

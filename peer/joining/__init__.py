"""How a peer finds its federation: by a ticket, an address or a broker."""

"""Messages, transport and membership. A model is only a run of bytes of an expected length here."""

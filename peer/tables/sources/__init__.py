"""Tables as a source of samples: their files, the roles of their columns, labels and sites."""

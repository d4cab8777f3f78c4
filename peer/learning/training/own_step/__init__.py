"""Training by the code of the user: a step, or the methods of a LightningModule."""

"""Local training and the blend. A model leaves this folder as one flat float32 vector."""

"""Results in the trackers that people use: TensorBoard, MLflow, Weights & Biases."""

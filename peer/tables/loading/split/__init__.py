"""Which of a table's rows are for training and which for testing, and the notes on that."""

"""What a learned model offers for tables: rows to predict, an estimator, and coefficients."""

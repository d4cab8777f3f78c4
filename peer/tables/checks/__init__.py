"""The check of the data: notes on tables that can be read, but whose results would mislead."""

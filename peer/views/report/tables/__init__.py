"""The sections of a report that only a table has. They are loaded on use."""

"""How models become one: means, robust rules, and the defence that a plan asks for."""

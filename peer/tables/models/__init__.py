"""The trees and linear models that a site fits to its own rows."""

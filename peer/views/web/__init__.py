"""The live page of a federation: built with NiceGUI, which ships all that a browser needs."""

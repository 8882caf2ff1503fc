"""Samples of the data that each release stored. `python -m tests.released.data` regenerates them."""

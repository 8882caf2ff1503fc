"""Benchmarks, run by `make bench`. Each figure is a ratio against a limit, or a baseline measured in the same run.

Every public module has a `rows()` function that yields (description, figure, ratio, aim).
"""

"""The rules of central methods: who takes part, which model is whose, how models are averaged.

Pure: numbers in, numbers out; a coordinator and the laboratory follow the same functions. May
import numpy, SciPy and the small modules of `peer`; no sockets, no clock, no torch. Only
`cfl.tree_store` and `tensor_store` touch the disk, and only `cfl.tree_picture` draws.
"""

"""Tests in memory, in the layout of the package: no server, browser or other program.

`make test` runs them, except those that are marked with ``@slow``; `make test-slow` runs these.
"""

"""Checks the servers of a cluster for problems, and changes its members, for the command line and the console.

``tkv doctor`` reports success only for what it has tested: ``tests/simulation/actors/doctor.py``.
"""

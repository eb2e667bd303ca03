"""Simulates whole clusters: real members with simulated clock, disks and network, random faults, and checking clients.

A seed determines everything that happens. ``python -m tests.simulation 17`` runs seed 17 and shows any failure.
``--without SAFEGUARD`` takes a safeguard from the members (``sabotage.py``), to show that the checks notice. Faults
that last are in ``ordeals.py``, and the limits that small values must reach are in ``limits.py``.
"""

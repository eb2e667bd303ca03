"""Faults of the network, the clock and the CPU for servers under test."""

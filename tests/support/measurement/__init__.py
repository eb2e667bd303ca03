"""Measures work, CPU time and the pauses of the machine."""

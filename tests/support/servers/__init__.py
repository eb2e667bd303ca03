"""Servers for tests: how they are started, which faults they get, and the tests that they share."""

"""Checks the data in a database for corruption and contradictions."""

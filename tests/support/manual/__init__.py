"""Runs the pages of the manual, and the examples and the dashboard that they describe."""

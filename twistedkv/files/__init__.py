"""Handles files: their permissions, ``~`` in their paths, and the lines of their errors."""

"""Handles files: their permissions, their paths, and the lines of their errors."""

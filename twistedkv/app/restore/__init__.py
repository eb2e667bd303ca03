"""Restores backups."""

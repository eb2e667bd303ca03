"""Connections, calls and messages without a network."""

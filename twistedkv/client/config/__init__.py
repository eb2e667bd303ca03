"""Finds the servers and credentials, for ``tkv`` and for ``Client()``. Imports neither Twisted nor click."""

"""Diff, revert, export and import, for the command line and the console. They use only the client library.

Times as people type them are here as well, because the HTTP API takes the same ones.
"""

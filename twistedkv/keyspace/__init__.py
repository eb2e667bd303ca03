"""Diff, revert, export and import, for the command line and the console. They use only the client library.

The parser for times as people type them is here as well, because the HTTP API accepts the same formats.
"""

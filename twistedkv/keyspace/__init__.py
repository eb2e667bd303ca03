"""Diff, revert, export and import, for the command line and the console. They use only the client library."""

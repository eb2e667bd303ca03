"""Backups in a directory or a bucket: snapshots, the changes between them, and the state at any moment.

Everything here blocks. :mod:`twistedkv.server.tasks.backup` and :mod:`twistedkv.server.tasks.shipping` decide when a
member writes what, and call this package on threads of their own.
"""

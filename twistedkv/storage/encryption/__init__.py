"""Encryption at rest, with the keys of :mod:`twistedkv.storage.keyring`: databases, backups and temporary files."""

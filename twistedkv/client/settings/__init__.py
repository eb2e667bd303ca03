"""Typed settings: the keys with a prefix as a dataclass or a pydantic model, which is replaced only by a valid one.

This package never imports pydantic. Its own messages never contain a stored value, which may be a secret.
"""

"""Tests of :mod:`twistedkv.storage.encryption`."""

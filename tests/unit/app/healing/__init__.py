"""Tests of :mod:`twistedkv.app.healing`."""

"""Tests of :mod:`twistedkv.app.repair`."""

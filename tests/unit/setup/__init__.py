"""Tests of twistedkv.setup."""

"""Tests of the replacement of a slow leader."""

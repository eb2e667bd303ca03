"""Installs the tools unless they are there, and prints the path of their interpreter."""

from tests.support.openapi import python_with_tools

print(python_with_tools())

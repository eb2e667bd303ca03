"""Installs the package and other programs, and imitates other operating systems."""

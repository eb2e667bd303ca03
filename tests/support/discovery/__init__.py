"""Instances, catalogs, agents and DNS zones for the tests of service discovery."""

"""Consul's lists of services, nodes and checks.

``records`` has Consul's JSON for one node or instance, and ``lists`` keeps the encoded lists and their indexes.
``filters`` evaluates the parameter ``filter``, whose regular expressions ``patterns`` compiles.
"""

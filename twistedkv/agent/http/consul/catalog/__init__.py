"""Consul's lists of services, nodes and checks.

``records`` has Consul's JSON for one node or instance, ``lists`` keeps the encoded lists, and ``indexes`` lets queries
wait. ``filters`` evaluates the parameter ``filter``, whose regular expressions ``patterns`` compiles.
"""

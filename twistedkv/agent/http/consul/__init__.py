"""Consul's HTTP API for the catalog, registration and keys. Nodes and sessions are left out.

``resource`` is ``/v1/``, ``query`` parses the parameters of a request, and ``access`` checks the caller.

For the catalog, ``records`` has Consul's JSON for one instance, and ``answers`` keeps the encoded lists and their
indexes.

For registration, ``agentroutes`` has the routes, and ``definitions`` parses their bodies with ``jsonobject``.
``registry`` keeps the instances registered, and stores their definitions through ``pending``. ``checks`` holds the
state of each check. ``details`` is the part of a definition that other agents need, such as the ID.

For keys, ``keyroutes`` has the routes, and ``exposedkeys`` mirrors the keys and keeps their indexes.
"""

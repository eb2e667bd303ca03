"""Consul's HTTP API for the catalog and for registration. Nodes, sessions and keys are left out.

``resource`` is ``/v1/``, and ``query`` parses the parameters of a request.

For the catalog, ``records`` has Consul's JSON for one instance, and ``answers`` keeps the encoded lists and their
indexes.

For registration, ``access`` checks the caller, ``agentroutes`` has the routes, and ``definitions`` parses their bodies
with ``jsonobject``. ``registry`` keeps the instances registered, and stores their definitions through ``pending``.
``checks`` holds the state of each check. ``details`` is the part of a definition that other agents need, such as
the ID.
"""

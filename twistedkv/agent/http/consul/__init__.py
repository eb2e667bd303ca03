"""Consul's HTTP API for the catalog, registration, keys and sessions.

``resource`` is ``/v1/``, ``query`` parses the parameters of a request, and ``access`` checks the caller.

For the catalog, ``records`` has Consul's JSON for one node or instance, ``answers`` keeps the encoded lists and
their indexes, and ``filters`` evaluates the parameter ``filter``, whose regular expressions ``patterns`` compiles.

For registration, ``agentroutes`` has the routes, and ``definitions`` parses their bodies with ``jsonobject``.
``registry`` keeps the instances registered through ``nodekeys``, and stores their definitions through ``pending``.
``checks`` holds the state of each check, which ``ttlstore`` stores for TTL checks. ``details`` is the part of a
definition that other agents need, such as the ID. ``maintenance`` disables single instances.

For keys, ``keyroutes`` has the routes, and ``exposedkeys`` keeps their indexes. ``keymirror`` follows one prefix into a
``keytable``. ``operations`` has the effects of writes and locks, which ``transactions`` commits.

For sessions, ``sessionroutes`` has the routes, ``sessions`` their definitions, and ``sessionstore`` their leases, some
of which ``renewer`` keeps alive. ``releases`` frees the keys of a session that has ended.
"""

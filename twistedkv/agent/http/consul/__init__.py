"""The reading part of Consul's HTTP API, for tools that know only Consul. Nodes, sessions and writes are left out.

``query`` parses a request, ``records`` has Consul's JSON for one instance, ``answers`` keeps the encoded lists and
their indexes, and ``resource`` is ``/v1/``.
"""

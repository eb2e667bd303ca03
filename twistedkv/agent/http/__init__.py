"""The HTTP server, which serves the catalog of services as JSON, to Prometheus, and through Consul's API.

``service`` opens the port. ``catalog`` has the paths for JSON and Prometheus, and passes ``/v1/`` to ``consul``. Both
use ``blocking`` for queries that wait for a change, and ``replies`` to send large bodies.
``connections`` completes the writes of clients that have left.
"""

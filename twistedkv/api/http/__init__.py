"""Routes all HTTP/1.1 and HTTP/2 requests of clients, other than gRPC calls, and contains the JSON gateway.

The endpoints for health, version and metrics are here, too. What the manual calls the "HTTP API" is
:mod:`twistedkv.api.rest`. The ``http*`` modules and packages in :mod:`twistedkv.protocols` are only the transport.
"""

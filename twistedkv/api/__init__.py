"""The APIs that a member serves to clients: the gRPC services, the JSON gateway, the HTTP API and the v2 API.

This package checks requests, turns them into reads and proposals, and encodes the responses. The member that carries
them out is :mod:`twistedkv.server`, which knows nothing of these APIs. :mod:`twistedkv.app` builds the process from
both, and opens its ports.

Invariants:
- A method that declares no permission needs the root role: ``tests/unit/pb/test_methods.py``.
- Nobody reads what was written after their permission was revoked: ``tests/unit/api/test_opencalls.py``.
- The HTTP API shows the same keys as gRPC: ``tests/unit/api/rest/test_model.py``.
"""

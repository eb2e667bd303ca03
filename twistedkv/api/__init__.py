"""The APIs that a member serves to clients: gRPC services, JSON and plain HTTP, and the v2 API.

Invariants:
- A method that declares no permission needs the root role: ``tests/unit/pb/test_methods.py``.
- Nobody reads what was written after their permission was revoked: ``tests/unit/api/test_opencalls.py``.
- The HTTP API shows the same keys as gRPC: ``tests/unit/api/rest/test_model.py``.
"""

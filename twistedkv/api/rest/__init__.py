"""The HTTP API: the keys of the v3 API under ``/kv/``, with plain values, and with HTTP's own conditions and statuses.

Each request becomes calls of the KV, Lease and Watch services, so permissions, the audit log, limits and metrics are
those of gRPC. This package writes no other log entries than a gRPC client would. ``openapi.json`` describes it.
"""

"""Network protocols: HTTP/1.1, HTTP/2, gRPC, TLS, the client port and the protocol between members.

They turn bytes into requests and messages, and know nothing of keys. :mod:`twistedkv.api` handles the requests.

Invariants:
- Whatever bytes arrive, the server answers or closes within a second: ``tests/unit/fuzz/test_targets.py``.
- One abusive client does not slow down the others: ``tests/unit/protocols/http2/test_limits.py``.
"""

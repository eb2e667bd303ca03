"""Renews leases and reports their TTL. The leader does that, and other members forward requests to it.

A request goes from ``forward.py`` to the leader's ``primary.py`` in one of two ways:

- In batches, which ``responder.py`` answers. They are messages on the streams that Raft has open anyway, so any number
  of requests take one round trip. A member announces in a header of its streams that it answers them.
- As etcd's HTTP requests, one for each lease and connection, if the leader or the follower runs etcd.
  ``peerclient.py`` sends them, and ``peerapi.py`` answers them.

Invariants:
- A request takes one round trip, however many clients there are: ``tests/simulation/test_roundtrips.py``.
- A leader renews a lease only while it is sure that it leads: ``tests/unit/server/lease/test_primary.py``.
"""

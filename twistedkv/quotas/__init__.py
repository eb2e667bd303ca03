"""Quotas: limits on the size of a prefix, and on the requests, watches and leases of a user.

The member that receives a request checks it before proposing it, so applying a log entry never depends on a quota.

- :mod:`.prefixes` enforces the limits of prefixes, with :mod:`.growth` and :mod:`.inflight`.
- :mod:`.users` enforces the limits of users, with one of :mod:`.accounts` for each.
- :mod:`.service` is the gRPC service that sets and lists quotas, with :mod:`.members` and :mod:`.report`.
- :mod:`.metrics` exports use and limits, and :mod:`.builder` assembles all of these for one member.

The limits themselves are part of the state machine: :mod:`twistedkv.state.cluster.quotas`. Fair scheduling needs no
quota, and is in :mod:`twistedkv.scheduling.fairness`. The client's side is :mod:`twistedkv.admin.quotas`.

The use of a prefix equals a recount, and a member's writes stop at the quota: ``tests/simulation/checks/quotas.py``.
"""

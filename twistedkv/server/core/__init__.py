"""The path of a request through a member: proposing, driving Raft, replicating, applying and reading.

ARCHITECTURE.md follows a Put through these modules.

A *stuck* member runs, but its WAL or its apply queue has work and makes no progress. ``watchdog.py`` tells Raft and the
health checks. A stuck leader hands over (``raft/leading/handoff.py``), and a stuck follower leaves elections to others.
Backpressure limits its memory: a database that is too far behind pauses the apply queue, and a node with too many
unapplied entries accepts no more.

Invariants:
- A leader that cannot write or apply hands over, and a slow one does not: ``tests/unit/server/test_cluster_stuck.py``.
- A lease never ends early, and only the leader ends it: ``tests/unit/server/core/test_leaseclock.py``.
- A snapshot replaces the whole state or nothing: ``tests/unit/server/core/test_installer.py``.
- A follower that catches up under steady writes needs one snapshot: ``tests/simulation/test_catchup.py``.
- A replica gives no outdated answer, and no other member waits for it: ``tests/unit/server/test_replicas.py``.
"""

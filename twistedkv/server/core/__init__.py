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

A follower can acknowledge a write at an *early commit index* before the leader knows that it is committed. So:

- A read index covers the early index, also for a login, a quorum read of the v2 API, an automatic backup and a
  comparison of hashes. If a new leader's log ends before that index, a member repeats the read. One without
  ``early-commits`` would keep waiting, so it gets its read index only when that is committed.
- A renewal or TTL query waits only if its lease is unknown, or an entry up to the early index revokes it, so that a
  slow disk makes no lease expire. A member that lists the lease's keys first applies the early index.
- For a list of leases, ``HashKV``, or a renewal that the permissions refuse, a leader with an uncommitted early index
  first tries a linearizable read. A snapshot always does, but goes on if that fails.
- Members check users, roles, quotas and alarms without a read index. So before a follower answers a change of those,
  it tries a linearizable read, whose request reaches the leader behind the acknowledgement.
- A call with a new token waits until its member has applied the login.
- Serializable reads, new watches, the status and a quota's usage use the local state, which can be behind.
- A promotion compares logs, and ``--force-new-cluster`` keeps the whole log, so neither uses a commit index.
"""

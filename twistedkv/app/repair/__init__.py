"""Repairs a member's database automatically if it is corrupt or lost. The log calls this *healing*.

The storage detects corruption and raises ``DamagedError``. Then:

1. ``RepairTracker.takes_over`` (``state.py``) restarts the member's services.
2. ``DatabaseRepairer.load`` (``repairer.py``) runs the following steps during that start.
3. ``IntegrityChecker.examine`` (``integrity.py``) reads everything. An intact database ends the repair at any step.
4. ``StateFetcher.wait`` (``fetcher.py``) stands in for the member in the cluster until the data has arrived.
5. ``RecoveringNode.step`` (``raft/recovery.py``) votes by the real log, and tells the leader that it has no entries.
6. ``LearnerSearch.tick`` (``raft/learnersnapshot.py``) asks the learners if there is no leader.
7. ``fill`` (``replacement.py``) writes the new state in one transaction, which is then checked, too.

Fetching the data can change the leader. A learner cannot send it if it runs etcd or is behind the start of the member's
log. A ``raft_log`` from another history stops the start and is not repaired; wrong ``revision_times`` cause a warning.

Invariants:
- A member keeps its log and its vote during a repair, also through a power cut: ``tests/long/cluster/test_repair.py``.
- A transient read error costs no data: ``tests/unit/app/repair/test_repairer.py``.
- Once faults end, a cluster recovers with no manual step, unless an election needs the entries of a member under
  repair whose log has a membership change: ``tests/simulation/checks/recovery.py``.
"""

"""The Raft consensus algorithm, without clock, network or disk. Start reading at :mod:`twistedkv.raft.node`.

Invariants:
- It behaves as etcd's Raft does, scenario by scenario: ``tests/unit/raft/test_interaction.py``.
- A message that a busy leader defers delays no client by over a few milliseconds: ``tests/unit/raft/test_deferral.py``.
"""

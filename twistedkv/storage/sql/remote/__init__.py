"""What PostgreSQL and MySQL share: choosing the primary among the servers of a URL, and ending calls that hang.

Invariants:
- No call to a database server waits forever: ``tests/postgresql/test_liveness.py``.
- No process starts beside a second primary: ``tests/unit/storage/sql/test_primaries.py``.
"""

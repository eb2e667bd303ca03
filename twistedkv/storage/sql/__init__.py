"""The backend for SQL databases, on SQLAlchemy, and its dialect for SQLite.

``Dialect`` uses only what SQLAlchemy promises. The built-in dialects inherit from ``DirectDialect``, which uses
autocommit mode and the driver's rows. ``queries/`` has a portable and a faster set of queries.

At startup, ``checks/consistency.py`` compares the other tables with ``bucket_meta``. It also counts rows and index
entries, except in a large SQLite file or at a takeover with a large database, where the background scan does that. A
running member on a database server checks the ends of its tables every second and before each write.

Invariants:
- A row or record that does not match its checksum is not served: ``tests/support/storage/checksums.py``.
- Tables from different points in time or schemas are not served: ``tests/support/storage/inconsistent.py``.
- Changes that a server loses in a crash or failover are written again: ``tests/postgresql/test_backend.py``.
- A commit that a synchronous replica may lack counts as failed: ``tests/mysql/test_semisync.py``.
- Other programs can read the SQLite file at any time, but not block a member:
  ``tests/unit/storage/sql/test_sqlite.py``.
"""

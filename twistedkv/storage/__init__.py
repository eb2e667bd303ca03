"""Storage: the key-value store in memory, the write-ahead log, and the databases that the store is written to.

``backend.py`` is the interface of a database, and ``contract/`` has the tests that each database must pass.

Invariants:
- A corrupt WAL, a failed sync, or a WAL and a database of two histories stop the member; only a torn last record is
  truncated: ``tests/unit/storage/wal/test_files.py``, ``tests/system/process/test_histories.py``.
- With encryption, no file or table has a value in plain text: ``tests/simulation/checks/secrecy.py``.
- A change of the encryption key survives power cuts: ``tests/long/process/test_key_change.py``.
"""

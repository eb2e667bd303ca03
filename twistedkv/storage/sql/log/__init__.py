"""The WAL in a table of a database server (``--log-in-storage``), and what a standby needs to take it over.

Each kind of server adds its locks in a ``LogDialect`` (``dialect.py``), and must pass ``storage/contract/log/``. At
most one process may write, and none may answer from an old state (``tests/postgresql/test_standby.py``):

1. The active process holds a lock in the session that writes the WAL (``session.py``).
2. The standby polls that lock (``lockmonitor.py``, ``app/member/standby.py``), and refuses clients
   (``api/standby.py``). Meanwhile it loads the keys, so that a takeover is quick (``keyreplica.py``).
3. When the lock is free, the standby takes it, records itself as the WAL's owner, and continues with a normal start.
   Both processes get their CA from the database (``app/pki/files/shared.py``).
4. A process that was only suspended must not serve stale reads. So the active process confirms its ownership regularly
   (``server/persistence/walownership.py``), and stops when it finds another owner.
5. A lock holds on one server only. So all servers of the URL are asked for their roles, before each connection and
   regularly afterwards (``storage/sql/remote/primaries.py``).
"""

"""Backups in a directory or a bucket: snapshots, the log between them, and point-in-time restore.

From the bottom up:

- ``store`` and ``s3`` store named objects. ``names`` says what the objects are called, and ``archive`` compresses
  and encrypts them. ``retention`` decides which ones to delete, and ``segments`` is the format of the log segments.
- ``windows`` finds what can be restored, ``restoreplan`` the objects for one restore point, and ``replay`` rebuilds it.
  ``timeline`` translates a time to an index.
- ``location`` and ``manual`` save and read the snapshots that commands name.
- ``automatic`` and ``shipper`` are two tasks of a member with ``--backup-dir``. ``schedule`` decides when a
  backup is due, and ``backlog`` has the changes that wait to be shipped.
- ``trust`` is a third task, and the format in which it stores the CA and the revocations.

The tasks and the backlog run on the reactor's thread. Whatever uses a backup store blocks, so the tasks call it on
threads of their own.

Invariants:
- Any point in time in the backups is restored exactly, or the gap is named: ``tests/simulation/checks/restores.py``.
- A wrong clock deletes no backup: ``tests/unit/server/backup/test_retention.py``.
"""

"""Restores a backup into a new member with :func:`restore`, or tests that with :func:`verify`. Both block.

``tkv snapshot``, the Helm chart's pods and ``tkv doctor`` call them. A restore has these steps:

1. ``server.backup.restoreplan`` chooses the series, the snapshot and the log segments for the point in time.
2. ``server.backup.replay`` applies the segments to the snapshot in a temporary database, and saves a new snapshot.
3. ``trustsources`` reads the latest CA and all revocations, whichever point in time is restored.
4. ``trustplan`` merges them, and revokes the keys of the old members.
5. ``newmember`` creates a member of a new cluster from that snapshot and that trust.

``pointintime`` runs the steps; a single snapshot skips the first two. ``report`` has the messages about the result.
``verifyworker`` is the process in which a running member verifies its backups. ``savedkeys`` stops after the second
step, and reads some keys for ``tkv revert``.
"""

from twistedkv.app.restore.pointintime import BackupSource, RestoreRequest, RestoreResult, VerifyResult, restore, verify

__all__ = ["BackupSource", "RestoreRequest", "RestoreResult", "VerifyResult", "restore", "verify"]

"""Tries the backup location and the database. ``checks.py`` runs this module with the service's user and variables.

Standard input has the arguments of :func:`probe` as JSON. After a failure, the last line of standard error says why.
"""

import json
import secrets
import sys
from contextlib import closing

from twistedkv.app.data.stopped import unless_running
from twistedkv.app.data.urls import open_backend, without_password
from twistedkv.server.backup.archive import BackupArchive, open_store
from twistedkv.server.backup.store import BackupError
from twistedkv.storage.backend import BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.copying import is_empty


def probe(backup_dir: str, is_new_cluster: bool, storage: str, password_command: str) -> None:
    """Write and delete a file in the backup location, and check that the database is empty. Skips empty locations."""
    if backup_dir:
        store, name = open_store(backup_dir), f"setup-check-{secrets.token_hex(8)}"
        # A restore could no longer tell the backups of the two clusters apart.
        if BackupArchive(store, keyring=None).backups() and is_new_cluster:
            sys.exit(f"a cluster already has backups in {store}; join or restore it, or choose another --backup-dir")
        store.write(name, [name.encode()])
        store.delete(name)
    if storage:
        backend, name = open_backend(storage, password_command), without_password(storage)
        if not Capabilities.of(backend).is_remote:
            raise BackendError("--storage must name a database server; for SQLite, leave the option out")
        with closing(backend):
            with unless_running(name):
                backend.open()
            if not is_empty(backend):
                raise BackendError(f"{name} already has data; each member needs an empty database of its own")


if __name__ == "__main__":
    try:
        probe(**json.load(sys.stdin))
    except (BackupError, BackendError) as error:
        sys.exit(str(error))

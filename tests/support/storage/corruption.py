"""Changes the data of a member as a bug would, so that no checksum shows it."""

import sqlite3
from contextlib import closing

from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.mvcc.consistency import META_LAST_VALUE


def corrupt(member: ServerProcess, key: bytes) -> None:
    """Change the value "sound" of a key in the database of a stopped member."""
    if not isinstance(member, TwistedkvProcess):
        file = member.directory / "data" / "member" / "snap" / "db"
        file.write_bytes(file.read_bytes().replace(b"sound", b"wrong"))
        return
    file = member.directory / "data" / "twistedkv.db"
    with closing(open_backend(f"sqlite:///{file}")) as backend:  # or the member would notice a change of its last row
        backend.open()
        backend.write(Batch(records={(Bucket.META, META_LAST_VALUE): None}))
    database = sqlite3.connect(file)
    with database:
        database.execute("UPDATE key_revisions SET value_bytes = 6, checksum = NULL WHERE key = ?", (key,))
        changed = database.execute(
            "UPDATE revisions SET value = ?, checksum = NULL WHERE key = ?", (b"rotten", key)
        ).rowcount
    database.close()
    if changed != 1:
        raise AssertionError(f"{changed} rows of {key!r} in the database of {member.name}")

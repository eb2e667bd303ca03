"""Changes the data of a member as a bug would, so that no checksum shows it."""

import sqlite3

from tests.support.servers.processes import ServerProcess, TwistedkvProcess


def corrupt(member: ServerProcess, key: bytes) -> None:
    """Change the value "sound" of a key in the database of a stopped member."""
    if not isinstance(member, TwistedkvProcess):
        file = member.directory / "data" / "member" / "snap" / "db"
        file.write_bytes(file.read_bytes().replace(b"sound", b"wrong"))
        return
    database = sqlite3.connect(member.directory / "data" / "twistedkv.db")
    with database:
        database.execute("UPDATE key_revisions SET value_bytes = 6, checksum = NULL WHERE key = ?", (key,))
        changed = database.execute(
            "UPDATE revisions SET value = ?, checksum = NULL WHERE key = ?", (b"rotten", key)
        ).rowcount
    database.close()
    if changed != 1:
        raise AssertionError(f"{changed} rows of {key!r} in the database of {member.name}")

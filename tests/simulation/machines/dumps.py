"""A restore of an old copy that has broken off, so that the tables of an SQLite file are from two moments."""

import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from twistedkv.storage.sql.schema import STATE

_TABLES = sorted(table.name for table in STATE)  # The tables, in the order of a dump.
_RECORDS = [name for name in _TABLES if name.startswith("bucket_")]


def restore_some_tables(path: Path, old_files: Mapping[Path, bytes], random: Random) -> bool:
    """Replace some tables by those in the old files. Returns False if either database is missing or unusable."""
    if not old_files or not path.exists():
        return False
    tables = random.choice([_RECORDS, _TABLES[: random.randrange(1, len(_TABLES))], ["revisions"]])
    with TemporaryDirectory(dir=path.parent) as directory:
        for file, content in old_files.items():
            (Path(directory) / file.name).write_bytes(content)
        try:
            with closing(sqlite3.connect(path, timeout=0)) as connection, connection:
                connection.execute("ATTACH ? AS old", (str(Path(directory) / path.name),))
                for table in tables:
                    connection.execute(f"DELETE FROM main.{table}")
                    connection.execute(f"INSERT INTO main.{table} SELECT * FROM old.{table}")
        except sqlite3.Error:
            return False
    return True

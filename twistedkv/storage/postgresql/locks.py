"""The keys of a member's advisory locks, which PostgreSQL keeps per database.

The upper half of a key is the OID of the member's schema, so that members in other schemas are not blocked.
"""

from collections.abc import Callable
from typing import Any, Final

ADVISORY_LOCK: Final = 0x7477_6B76  # The session that writes the state holds this lock. The number spells "twkv".
WAL_LOCK: Final = ADVISORY_LOCK + 1  # The session that writes the WAL holds this lock.
# The process that may create the CA holds this lock briefly. It is the same for all schemas.
AUTHORITY_LOCK: Final = WAL_LOCK + 1
LOCKS: Final = (  # A query for the advisory locks in this database, each with the process ID of its session.
    "SELECT pid, classid::bigint << 32 | objid::bigint AS key"
    " FROM pg_locks JOIN pg_database ON pg_database.oid = pg_locks.database"
    # An objsubid of 1 selects the 64-bit keys.
    " WHERE datname = current_database() AND locktype = 'advisory' AND granted AND objsubid = 1"
)


def key_of(lock: int, execute: Callable[[str], Any]) -> int:
    """The key that stands for :data:`ADVISORY_LOCK` or :data:`WAL_LOCK` in a session."""
    table = "raft_log_owner" if lock == WAL_LOCK else "key_revisions"
    (key,) = execute(
        f"SELECT coalesce((SELECT relnamespace FROM pg_class WHERE oid = to_regclass('{table}')),"
        f" (SELECT oid FROM pg_namespace WHERE nspname = current_schema()), 0)::bigint << 32 | {lock}"
    ).fetchone()
    return int(key)

"""The keys of a member's advisory locks, which PostgreSQL keeps per database.

The upper half of a key is the OID of the member's schema, so that members in other schemas are not blocked. Earlier
releases have 0 there. So as long as such a release could use the tables, a process takes the former key, too.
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
_FIRST_VERSION: Final = 5  # All releases that know only the former keys refuse this version of the tables.

# An earlier release registers as the owner of the WAL before it looks at the version. This trigger makes it take the
# new lock.
GUARD_OWNER: Final = f"""DO $do$ BEGIN
    CREATE OR REPLACE FUNCTION raft_log_lock() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF EXISTS (SELECT FROM ({LOCKS}) AS lock WHERE pid = pg_backend_pid() AND key = {WAL_LOCK}) THEN
            IF NOT pg_try_advisory_lock(relnamespace::bigint << 32 | {WAL_LOCK}) FROM pg_class WHERE oid = TG_RELID THEN
                RAISE 'another process uses the Raft log of this member, with a newer release';
            END IF;
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER raft_log_lock BEFORE DELETE ON raft_log_owner EXECUTE PROCEDURE raft_log_lock();
EXCEPTION WHEN insufficient_privilege OR duplicate_object THEN NULL; END $do$"""
IS_UNGUARDED: Final = (
    "EXISTS (SELECT FROM pg_class c WHERE oid = to_regclass('raft_log_owner') AND NOT EXISTS"
    " (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgname = 'raft_log_lock' AND tgenabled IN ('O', 'A')))"
)
_HAS_VERSION: Final = (
    "to_regclass('key_revisions') IS NOT NULL AND EXISTS (SELECT FROM pg_attribute"
    " WHERE attrelid = to_regclass('schema_version') AND attname = 'version' AND atttypid = 'int4'::regtype)"
)


def keys_of(lock: int, execute: Callable[[str], Any]) -> list[int]:
    """The keys that stand for :data:`ADVISORY_LOCK` or :data:`WAL_LOCK` in a session, in the order to take them."""
    table = "raft_log_owner" if lock == WAL_LOCK else "key_revisions"
    key, has_version, is_unguarded = execute(
        f"SELECT coalesce((SELECT relnamespace FROM pg_class WHERE oid = to_regclass('{table}')),"
        f" (SELECT oid FROM pg_namespace WHERE nspname = current_schema()), 0)::bigint << 32 | {lock},"
        f" {_HAS_VERSION}, {IS_UNGUARDED}"
    ).fetchone()
    is_earlier = has_version and execute(f"SELECT 1 FROM schema_version WHERE version < {_FIRST_VERSION}").fetchone()
    return [key, lock] if is_earlier or (lock == WAL_LOCK and is_unguarded) else [key]

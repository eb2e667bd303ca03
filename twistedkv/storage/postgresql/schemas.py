"""Confines a member to one schema: the first one in ``search_path``.

PostgreSQL creates tables in that schema, but looks them up in all schemas of the path. So a member could use the tables
of another one, or a mixture. Each session therefore gets a path with only the member's schema.

If only a later schema has a member's tables, they may belong to another member, or to this one if the first schema was
created afterwards. Either guess could lose data, so the operator has to decide.
"""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence, Set
from typing import Any, Final

from twisted.logger import Logger

from twistedkv.storage.backend import BackendError
from twistedkv.storage.sql.schema import STATE, columns_of, key_revisions, log_metadata, revisions

_TABLES: Final = {table.name: table for table in (*STATE, *log_metadata.tables.values())}
_HISTORY: Final = {revisions.name, key_revisions.name}  # Every release has these tables.
# Schemas with these prefixes may be in the path, but a member cannot be in them.
_SYSTEM_SCHEMAS: Final = ("pg_catalog", "pg_temp")

FIRST_SCHEMA: Final = (  # An expression for the schema that a member's first session chooses.
    f"(SELECT name FROM unnest(current_schemas(false)) AS name WHERE name !~ '^({'|'.join(_SYSTEM_SCHEMAS)})' LIMIT 1)"
)
_PATH: Final = "SELECT current_setting('search_path'), current_schemas(false)::text[], pg_backend_pid()"
_COLUMNS: Final = (
    "SELECT nspname, relname, array_agg(attname::text) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace"
    " JOIN pg_attribute ON attrelid = c.oid WHERE relkind = 'r' AND nspname = ANY(%s) AND relname = ANY(%s)"
    " GROUP BY nspname, relname"
)
_ELSEWHERE: Final = (
    "SELECT relnamespace::regnamespace::text FROM pg_class"
    " WHERE relname = 'key_revisions' AND to_regclass('key_revisions') IS NULL"
)
# This selects a row if new tables in a schema would get privileges for the roles of Supabase's Data API.
_PUBLISHED: Final = (
    "SELECT FROM pg_default_acl, aclexplode(defaclacl) JOIN pg_roles ON pg_roles.oid = grantee"
    " WHERE pg_get_userbyid(defaclrole) = current_user AND defaclobjtype = 'r' AND rolname IN ('anon', 'authenticated')"
    " AND defaclnamespace IN (0, quote_ident(%s)::regnamespace::oid)"
)
_NAME: Final = re.compile(r'"(?P<quoted>(?:[^"]|"")*)"|(?P<plain>[^,\s]+)')

_log = Logger()


class MemberSchema:
    """The schema of a member. The first session chooses it, and later changes of ``search_path`` do not move it.

    Args:
        database: the name for messages.
    """

    def __init__(self, database: str) -> None:
        self._database = database
        self._name: str | None = None

    @property
    def name(self) -> str | None:
        """The schema's name; None until a session has chosen it."""
        return self._name

    def enter(self, connection: Any, _record: object) -> None:
        """Confine a new driver connection to the schema, or close it and raise an error.

        Raises:
            BackendError: it is unclear which tables belong to this member, or new ones would be public.
        """
        try:
            self._enter(connection)
            connection.commit()
        except BaseException:
            connection.close()
            raise

    def warn_if_elsewhere(self, connection: Any) -> None:
        """Warn if the schema has no member's tables, but a schema outside of the path has them."""
        elsewhere = connection.execute(_ELSEWHERE).fetchone()
        if elsewhere:
            _log.warn(
                "{database}: there are no tables of a member in search_path, but there are in the schema {schema}; if "
                "they belong to this member, stop the member, and put that schema first in search_path",
                database=self._database,
                schema=elsewhere[0],
            )

    def _enter(self, connection: Any) -> None:
        setting, usable, backend_pid = connection.execute(_PATH).fetchone()
        path = [name for name in usable if not name.startswith(_SYSTEM_SCHEMAS)]
        if not path and self._name is None:
            return  # The server finds no tables, and refuses to create any.
        tables = _tables_in(connection, path)
        if self._name is None:
            self._check(_first_named(setting, path), tables)
            if path[0] not in tables and connection.execute(_PUBLISHED, (path[0],)).rowcount:
                raise BackendError(
                    f"{self._database}: default privileges would open the tables in the schema {path[0]} to the roles "
                    "anon or authenticated, and so to Supabase's Data API; create a private schema, or revoke these "
                    "privileges: see tkv help reference/databases"
                )
            self._name = path[0]
        is_pooled = backend_pid != connection.info.backend_pid
        if is_pooled and path[:1] == [self._name] and tables.keys() <= {self._name}:
            return  # The path need not change, and a pooler in transaction mode would pass it on to other programs.
        connection.execute("SELECT set_config('search_path', quote_ident(%s), false)", (self._name,))

    def _check(self, first: str, tables: Mapping[str, Set[str]]) -> None:
        """Refuse tables in later schemas that could be this member's."""
        own = tables.get(first, set())
        for schema, found in tables.items():
            missing = ", ".join(sorted(found - own))
            if not missing or (own & _HISTORY and found & _HISTORY):  # Each of the two schemas has its own member.
                continue
            if own:
                raise BackendError(
                    f"{self._database}: the schema {first} has only some tables of a member, and the schema {schema}, "
                    f"which is also in search_path, has {missing}; if they belong together, move them into one schema "
                    "with ALTER TABLE … SET SCHEMA, and in any case set search_path to only this member's schema"
                )
            raise BackendError(
                f"{self._database}: search_path begins with the schema {first}, but a member's tables are in the "
                f"schema {schema}; to use those tables, set search_path to only {schema}, or for a new member, to only "
                f"{first}, with ALTER ROLE … SET search_path or with ?options=-csearch_path%3DSCHEMA in the URL"
            )


def _tables_in(connection: Any, path: Sequence[str]) -> dict[str, set[str]]:
    """The names of a member's tables, by schema. Other programs' tables with these names have other columns."""
    found = defaultdict(set)
    for schema, name, columns in connection.execute(_COLUMNS, (path, list(_TABLES))):
        if set(columns_of(_TABLES[name])) <= set(columns):
            found[schema].add(name)
    return dict(found)


def _first_named(setting: str, path: Sequence[str]) -> str:
    """The first schema in the text of ``search_path``.

    The server leaves a schema out of ``path`` if it is missing or the role may not use it. That is only normal for
    ``$user``. In other cases, it would give a new member the tables in the next schema.
    """
    names = [
        match["plain"].lower() if match["plain"] else match["quoted"].replace('""', '"')
        for match in _NAME.finditer(setting)
    ]
    for name in names:
        if name == "$user" and path[0] not in names:
            break  # The role has a schema of its own.
        if name and not name.startswith(("$user", *_SYSTEM_SCHEMAS)):
            return name
    return path[0]

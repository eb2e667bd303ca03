"""MySQL's and MariaDB's parts of the views."""

import re
from collections.abc import Mapping, Sequence

from sqlalchemy import Connection, func, literal_column, select
from sqlalchemy.dialects.mysql import dialect

from twistedkv.storage.backend import SUB_BITS
from twistedkv.storage.sql.schema import revision_times, revisions
from twistedkv.storage.sql.views.expressions import Expressions, Value

# Otherwise 'a' would equal 'A' and 'a '. Each server has its own name for this, and skips the other's comment.
_EXACT = "/*M! COLLATE utf8mb4_nopad_bin */ /*!80017 COLLATE utf8mb4_0900_bin */"
_SURROGATE = "_latin1 x'ed5ba02dbf5d' COLLATE latin1_bin"  # This is the pattern \xed[\xa0-\xbf].
_WINDOWS = [16**power for power in range(1, 6)]  # The sizes of the windows, in revisions; see time_of_row().
_OF_OTHER_USERS = (
    "SELECT table_name FROM information_schema.views"
    " WHERE table_schema = DATABASE() AND CAST(definer AS BINARY) <> CAST(CURRENT_USER() AS BINARY)"
)
_DEFINITIONS = "SELECT table_name, view_definition FROM information_schema.views WHERE table_schema = DATABASE()"
_CONSTANT_COLUMN = r"(?:1|NULL) AS `(\w+)`"
_ONLY_CONSTANTS = re.compile(rf"select {_CONSTANT_COLUMN}(?:,{_CONSTANT_COLUMN})*")


class MySQLExpressions(Expressions):
    """MySQL's expressions for the views, independent of the reader's character set, time zone and other settings."""

    def replace_view(self, name: str, query: str) -> Sequence[str]:
        return (f"CREATE OR REPLACE VIEW {name} AS {query}",)

    def changes_of_owner(self, connection: Connection, queries: Mapping[str, str]) -> Mapping[str, Sequence[str]]:
        # A view reads with the rights of the user who has defined it. Without that user, it fails, and so does a dump.
        # SQL SECURITY INVOKER would shut out the readers who were granted only the views. Their grants outlast this.
        names = connection.exec_driver_sql(_OF_OTHER_USERS).scalars()
        return {name: self.replace_view(f"`{name}`", queries[name]) for name in names if name in queries}

    def placeholders(self, connection: Connection, queries: Mapping[str, str]) -> Sequence[str]:
        # A dump first creates each view with constants for its columns, and gives it its query only at the very end.
        views = connection.exec_driver_sql(_DEFINITIONS).all()
        return [name for name, found in views if name in queries and _is_placeholder(connection, found, queries[name])]

    def text(self, data: Value) -> Value:
        raw = _sql(data)
        text = f"CONVERT({raw} USING utf8mb4)"  # Invalid bytes do not survive this, except for surrogates in MariaDB.
        is_text = (
            f"instr({raw}, x'00') = 0 AND CAST({text} AS BINARY) = {raw}"
            f" AND (instr({raw}, x'ed') = 0 OR CONVERT({raw} USING latin1) NOT REGEXP {_SURROGATE})"
        )
        digits = f"CONVERT(concat(x'5c78', lower(hex({raw}))) USING utf8mb4)"
        return literal_column(f"if({is_text}, {text}, {digits}) {_EXACT}")

    def ascii(self, data: Value) -> Value:
        return literal_column(f"CONVERT({_sql(data)} USING utf8mb4) {_EXACT}")

    def time(self, seconds: Value) -> Value:
        # from_unixtime() is in the session's time zone, and may end in 2038.
        return func.timestampadd(literal_column("SECOND"), seconds, literal_column("TIMESTAMP '1970-01-01 00:00:00'"))

    def lease_id(self, number: Value) -> Value:
        return self.ascii(func.lpad(func.lower(func.hex(number)), 16, "0"))

    def groups(self, entry_key: Value) -> Sequence[Value]:
        return entry_key, func.right(entry_key, 64)  # The server may sort by the first 1,024 bytes only.

    def bound(self, subquery: Value) -> Value:
        return select(subquery.label("revision")).subquery("bound").c.revision  # Otherwise MariaDB reads all rows.

    def time_of_row(self, revision: Value) -> Value:
        # These servers use another row's value as a bound in an index only in a join, and then cannot read backwards.
        # So look at ever more revisions before this one. Later times have higher seconds.
        row, (first, second) = revisions.alias("timed"), revision_times.c
        main = row.c.revision.op("DIV", precedence=8)(1 << SUB_BITS)  # The result of >> has no sign.
        latest = (
            select(func.max(second))
            .prefix_with("STRAIGHT_JOIN")
            .select_from(row.join(revision_times, first <= main))
            .with_hint(revision_times, "FORCE INDEX (PRIMARY)")
            .where(row.c.revision == revision)
        )
        tries = *(latest.where(first > main - window) for window in _WINDOWS), latest
        return self.time(func.coalesce(*(attempt.scalar_subquery() for attempt in tries)))


def _is_placeholder(connection: Connection, definition: str | None, query: str) -> bool:
    """Whether a view has only constants, under the names of the query's columns. An earlier release had fewer."""
    if definition is None or not _ONLY_CONSTANTS.fullmatch(definition):
        return False
    found = re.findall(_CONSTANT_COLUMN, definition)
    with connection.exec_driver_sql(f"SELECT * FROM ({query}) AS own LIMIT 0") as result:
        return found == list(result.keys())[: len(found)]


def _sql(value: Value) -> str:
    return str(value.compile(dialect=dialect(), compile_kwargs={"literal_binds": True}))

"""What differs between the views of different databases."""

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import ColumnElement, Connection, Text, cast, column, func, literal_column, select, table

from twistedkv.storage.backend import SUB_BITS

type Value = ColumnElement[Any]

# This is not imported from the module schema, which imports this module.
_times = table("revision_times", column("revision"), column("second"))


class Expressions:
    """The parts of the views that a database may replace. The defaults work in most databases, but show less.

    They may use only built-in functions, so that any program can read the views. Literals become part of the text.
    """

    def replace_view(self, name: str, query: str) -> Sequence[str]:
        """The statements that replace the view of another release. ``name`` is quoted."""
        return f"DROP VIEW IF EXISTS {name}", f"CREATE VIEW {name} AS {query}"

    def changes_of_owner(self, connection: Connection, queries: Mapping[str, str]) -> Mapping[str, Sequence[str]]:
        """The statements for each view that reads with the rights of a login that may be dropped, or has been.

        Args:
            queries: the queries of the member's views, by their names.
        """
        return {}

    def placeholders(self, connection: Connection, queries: Mapping[str, str]) -> Sequence[str]:
        """The names of the views that an interrupted restore of a dump has left in place of the member's.

        Args:
            queries: the queries of the member's views, by their names.
        """
        return ()

    def text(self, data: Value) -> Value:
        """``data`` as text. Ideally only if it is UTF-8 without zero bytes, and else ``\\x`` and hexadecimal digits."""
        return self.ascii(data)

    def member_text(self, data: Value) -> Value:
        """Like :meth:`text`, for the name or the URLs of a member."""
        return self.text(data)

    def ascii(self, data: Value) -> Value:
        """``data`` as text; it must be ASCII."""
        return cast(data, Text)

    def constant(self, data: bytes) -> Value:
        """``data`` as a literal."""
        return literal_column(f"x'{data.hex()}'")

    def rest(self, data: Value, skipped: Value) -> Value:
        """``data`` without its first ``skipped`` bytes."""
        return func.substr(data, skipped + 1)

    def time(self, seconds: Value) -> Value:
        """A Unix time, ideally as a point in time."""
        return seconds

    def lease_id(self, number: Value) -> Value:
        """The id of a lease, ideally as the command line shows it, in 16 hexadecimal digits."""
        return number

    def raw_key(self, entry_key: Value) -> Value:
        """The part of a key in ``key_revisions`` that the index has."""
        return entry_key

    def groups(self, entry_key: Value) -> Sequence[Value]:
        """What to group by, so that each key has a group of its own."""
        return (entry_key,)

    def bound(self, subquery: Value) -> Value:
        """The result of a subquery, such that the database can begin to read an index there."""
        return subquery

    def time_of(self, revision: Value) -> Value:
        """When a main revision was reached; NULL if it is older than the first known time."""
        first, second = _times.c
        found = select(self.time(second)).where(first <= revision).order_by(first.desc()).limit(1)
        return found.correlate_except(_times).scalar_subquery()

    def time_of_row(self, revision: Value) -> Value:
        """Like :meth:`time_of`, for a row's packed revision. It is asked for each row, so it must use an index."""
        return self.time_of(revision.bitwise_rshift(SUB_BITS))

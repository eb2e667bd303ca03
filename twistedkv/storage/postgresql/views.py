"""PostgreSQL's parts of the views."""

from collections.abc import Mapping, Sequence

from sqlalchemy import Connection, Integer, case, cast, func, literal_column

from twistedkv.storage.sql.schema import HEAD_BYTES
from twistedkv.storage.sql.views.expressions import Expressions, Value

# Valid UTF-8 without zero bytes, in hexadecimal. RFC 3629 §4.
UTF8_IN_HEX = (
    "^(?:0[1-9a-f]|[1-7].|(?:c[2-9a-f]|d.)[89ab].|(?:e0[ab]|e[1-9abcef][89ab]|ed[89]).[89ab].|"
    "(?:f0[9ab]|f[1-3][89ab]|f48).[89ab].[89ab].)*$"
)

# Finds the views with another owner than the tables. One that an administrator has given to a third role is left alone
# as long as it works.
_OF_OTHER_ROLES = (
    "SELECT view.relname, rows.relowner::regrole::text FROM pg_class AS view, pg_class AS rows"
    " WHERE rows.oid = 'revisions'::regclass AND view.relkind = 'v' AND view.relnamespace = rows.relnamespace"
    " AND view.relowner <> rows.relowner AND (pg_has_role(view.relowner, 'USAGE')"
    " OR NOT has_table_privilege(view.relowner, rows.oid, 'SELECT'))"
)


class PostgreSQLExpressions(Expressions):
    """PostgreSQL's expressions for the views. Its text has no zero bytes, and only the encoding's characters."""

    def replace_view(self, name: str, query: str) -> Sequence[str]:
        return (f"CREATE OR REPLACE VIEW {name} AS {query}",)  # Unlike DROP, this keeps the rights of other roles.

    def changes_of_owner(self, connection: Connection, queries: Mapping[str, str]) -> Mapping[str, Sequence[str]]:
        # A view reads with the rights of its owner. The owner of the tables has them whichever login the member uses.
        found = connection.exec_driver_sql(_OF_OTHER_ROLES)
        return {
            name: [f'ALTER VIEW "{name}" OWNER TO {owner.replace("%", "%%")}']
            for name, owner in found
            if name in queries
        }

    def text(self, data: Value) -> Value:
        # The format "escape" is longer than the data if there are zero bytes, backslashes, or bytes above 127.
        escaped, digits = func.encode(data, "escape"), func.encode(data, "hex")
        has_all_characters = func.getdatabaseencoding().in_(["UTF8", "SQL_ASCII"])
        return case(
            (func.octet_length(escaped) == func.octet_length(data), escaped),
            (has_all_characters & digits.regexp_match(UTF8_IN_HEX), self.ascii(data)),
            else_=literal_column(r"E'\\x'").concat(digits),
        )

    def member_text(self, data: Value) -> Value:
        # The collation is that of earlier releases, because a column of a view cannot change its collation.
        return self.text(data).collate("default")

    def ascii(self, data: Value) -> Value:
        return func.convert_from(data, "UTF8")

    def constant(self, data: bytes) -> Value:
        return func.decode(data.hex(), "hex")

    def rest(self, data: Value, skipped: Value) -> Value:
        return super().rest(data, cast(skipped, Integer))

    def time(self, seconds: Value) -> Value:
        return func.to_timestamp(seconds)

    def lease_id(self, number: Value) -> Value:
        return func.lpad(func.to_hex(number), 16, "0")

    def raw_key(self, entry_key: Value) -> Value:
        return func.substring(entry_key, 1, HEAD_BYTES)

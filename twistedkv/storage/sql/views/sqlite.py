"""SQLite's parts of the views."""

from sqlalchemy import func, literal_column
from sqlalchemy.dialects.sqlite import dialect

from twistedkv.storage.sql.views.expressions import Expressions, Value

# All ASCII characters except zero, frequent ones first, because ltrim() compares with one after the other.
_ASCII = f"CAST(x'{bytes([*range(0x61, 0x80), *range(0x20, 0x61), *range(0x01, 0x20)]).hex()}' AS TEXT)"


class SQLiteExpressions(Expressions):
    """SQLite's expressions for the views. Casting bytes to text does not check them there."""

    def text(self, data: Value) -> Value:
        raw = data.compile(dialect=dialect(), compile_kwargs={"literal_binds": True})
        text = f"CAST({raw} AS TEXT)"
        return literal_column(
            f"CASE WHEN instr({raw}, x'00') = 0"
            f" AND ({text} NOT GLOB '*[^' || char(1) || '-' || char(127) || ']*' OR {_is_utf8(text)})"
            f" THEN {text} WHEN {raw} IS NOT NULL THEN '\\x' || lower(hex({raw})) END"
        )

    def time(self, seconds: Value) -> Value:
        return func.datetime(seconds, "unixepoch")

    def lease_id(self, number: Value) -> Value:
        return func.printf("%016x", number)


def _is_utf8(text: str) -> str:
    """Whether ``text``, which has no zero bytes, is valid.

    Each step removes the ASCII characters at the beginning and checks the next character, which it then replaces
    everywhere. If nothing remains, all were valid. SQLite decodes invalid characters, too, but ``char()`` encodes the
    result in another way. The only valid ones for which that is so are U+FFFE and U+FFFF.
    """
    return (
        f"(WITH RECURSIVE steps(rest) AS (SELECT ltrim({text}, {_ASCII}) UNION ALL"
        f" SELECT ltrim(replace(rest, substr(rest, 1, 1), 'a'), {_ASCII}) FROM steps"
        " WHERE substr(rest, 1, 1) = char(unicode(rest)) OR hex(substr(rest, 1, 1)) IN ('EFBFBE', 'EFBFBF'))"
        " SELECT min(rest) = '' FROM steps)"
    )

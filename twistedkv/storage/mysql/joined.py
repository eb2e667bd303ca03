"""Fetches the many rows of a query as one row, because PyMySQL needs almost a microsecond to parse each field.

That row has the number of rows, a text with all numbers and the lengths of all binary fields, and the concatenated
bytes of each binary column.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Any

from orjson import loads
from sqlalchemy import ColumnElement, Connection, LargeBinary, cast, func, literal_column

from twistedkv.storage.sql.dialect import Query

_COMMA, _NULL, _NOTHING = (literal_column(f"'{text}'", LargeBinary) for text in (",", "null", ""))


def joined_rows(connection: Connection, query: Query, parameters: Mapping[str, object]) -> list[tuple[Any, ...]] | None:
    """See :meth:`~twistedkv.storage.sql.dialect.Dialect.many_rows`.

    Returns None if the server has truncated the result, as it does beyond ``max_allowed_packet``.
    """
    statement, binary = _joined(query)
    count, numbers, *joined = connection.execute(statement, parameters).one()
    width = len(query.selected_columns)
    if not count:
        return []
    if numbers is None or numbers.count(b",") != count * width:
        return None
    fields = loads(b"[%b]" % numbers[:-1])
    columns = [fields[position::width] for position in range(width)]
    for position, data in zip(binary, joined, strict=True):
        if len(data or b"") != sum(filter(None, columns[position])):
            return None
        columns[position] = _split(data or b"", columns[position])
    return list(zip(*columns, strict=True))


@lru_cache(maxsize=32)
def _joined(query: Query) -> tuple[Query, list[int]]:
    """The statement that returns the result of ``query`` as one row, and the positions of the binary columns."""
    columns = list(query.selected_columns)
    binary = [position for position, column in enumerate(columns) if isinstance(column.type, LargeBinary)]
    numbers = [func.length(column) if position in binary else column for position, column in enumerate(columns)]
    text = func.concat(*(part for number in numbers for part in (func.ifnull(number, _NULL), _COMMA)))
    aggregates = map(_concatenated, [text, *(columns[position] for position in binary)])
    return query.with_only_columns(func.count(), *aggregates, maintain_column_froms=True), binary


def _concatenated(value: ColumnElement[Any]) -> ColumnElement[bytes]:
    return cast(func.group_concat(value.op("SEPARATOR")(_NOTHING)), LargeBinary)


def _split(data: bytes, lengths: Sequence[int | None]) -> list[bytes | None]:
    ends = accumulate(length or 0 for length in lengths)
    return [None if length is None else data[end - length : end] for length, end in zip(lengths, ends, strict=True)]

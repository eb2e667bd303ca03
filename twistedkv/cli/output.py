"""Prints results in the output formats of etcdctl: simple, json, fields, table and protobuf."""

import base64
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from google.protobuf.message import Message

from twistedkv.cli.command import current_settings
from twistedkv.cli.encoding import columns, displayed, key_bytes, locale_encoding, padded
from twistedkv.cli.failures import BAD_FORMAT, CommandError, ExitStatus
from twistedkv.cli.options import FORMATS
from twistedkv.gocompat.words import quote
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

Line = str | bytes
Fields = Iterable[tuple[str, object] | str]  # Each item is a name with its value, or a line that is printed as it is.
Table = tuple[Sequence[str], Sequence[Sequence[str]]]  # A table consists of the titles and the rows.
KeyResponse = pb.PutResponse | pb.RangeResponse | pb.DeleteRangeResponse | pb.TxnResponse


class UnquotedText(str):
    """A text that the format "fields" prints without quotes."""


def show(
    message: Message | None,
    simple: Iterable[Line],
    value: object = None,
    fields: Fields | None = None,
    table: Table | None = None,
) -> None:
    """Print a result in the format of ``--write-out``. Like etcdctl, reject formats that the result does not have.

    Args:
        message: the result for the format "protobuf".
        simple: the lines for the format "simple", without line breaks.
        value: the result for the format "json", if it is not the message.
        fields: the names and values for the format "fields".
    """
    format_name = current_settings().write_out
    if format_name == "simple":
        write_lines(simple)
    elif format_name == "json":
        write_lines([go_json(message if value is None else value).encode()])
    elif format_name == "fields" and fields is not None:
        write_lines(_field_line(field).encode() for field in fields)
    elif format_name == "table" and table is not None:
        write_lines(boxed(*table))
    elif format_name == "protobuf" and message is not None:
        sys.stdout.buffer.write(message.SerializeToString())
        sys.stdout.flush()
    elif format_name in FORMATS:
        raise CommandError(f"{format_name} not supported as output format", ExitStatus.BAD_FEATURE)
    else:
        raise CommandError(BAD_FORMAT, ExitStatus.BAD_FEATURE)


@contextmanager
def json_array() -> Iterator[Callable[[object], None]]:
    """Print an array in the format "json", one value at a time, so that it can have any length.

    Provides a function that adds a value.
    """
    out = sys.stdout.buffer
    before = b"["

    def add(value: object) -> None:
        nonlocal before
        out.write(before + go_json(value).encode())
        before = b","

    yield add
    out.write(b"[]\n" if before == b"[" else b"]\n")
    out.flush()


def write_lines(lines: Iterable[Line]) -> None:
    """Write lines to standard output, and flush it. Text gets the locale's encoding; bytes only on a terminal."""
    out, encoding = sys.stdout.buffer, locale_encoding()
    converts = encoding != "utf-8" and out.isatty()
    for line in lines:
        if isinstance(line, bytes) and converts:
            line = line.decode(errors="backslashreplace").encode(encoding, "backslashreplace")
        out.write((displayed(line).encode(encoding) if isinstance(line, str) else line) + b"\n")
    out.flush()


def go_json(value: object) -> str:
    """JSON as Go's ``encoding/json`` writes it. Protobuf messages look like their Go structs."""
    text = json.dumps(_plain(value), ensure_ascii=False, separators=(",", ":"))
    for character in "<>&\u2028\u2029":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text


def _plain(value: Any) -> object:
    if isinstance(value, Message):
        value = json_fields(value)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, dict):
        return {name: _plain(part) for name, part in value.items()}
    if isinstance(value, (list, tuple)):
        return [_plain(part) for part in value]
    return value


def json_fields(message: Message) -> dict[str, object]:
    """The non-empty fields of a message. A oneof is an object of its own, with the name of the Go field."""
    found: dict[str, object] = {}
    for field, value in message.ListFields():
        part = list(value) if field.is_repeated else value
        oneof = field.containing_oneof
        if oneof is None:
            found[field.name] = part
        else:
            found["".join(word.title() for word in oneof.name.split("_"))] = {field.name: part}
    return found


def show_confirmation(response: Any, text: Line) -> None:
    """Print a response that consists only of a header. ``text`` says what was done."""
    show(response, [text], fields=header_fields(response.header))


def id_value(identity: int, hex_format: str = "x") -> object:
    """An ID for the format "fields", in hexadecimal digits with ``--hex``."""
    return UnquotedText(format(identity, hex_format)) if current_settings().hex else identity


def header_fields(header: pb.ResponseHeader) -> Fields:
    """A response's header in the format "fields"."""
    yield "ClusterID", id_value(header.cluster_id)
    yield "MemberID", id_value(header.member_id)
    if header.revision > 0:
        yield "Revision", header.revision
    yield "RaftTerm", header.raft_term


def _field_line(field: tuple[str, object] | str) -> str:
    return field if isinstance(field, str) else f'"{field[0]}" : {_field_text(field[1])}'


def _field_text(value: object) -> str:
    if isinstance(value, UnquotedText):
        return value
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (str, bytes)):
        return quoted(value)
    return str(value)


def quoted(value: str | bytes) -> str:
    """A string in Go's quotes (``%q``)."""
    return quote(key_bytes(value) if isinstance(value, str) else value)


def boxed(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterable[str]:
    """Draw a table as etcdctl does since 3.7."""
    titles = [title.upper().replace("_", " ") for title in titles]
    rows = [list(map(displayed, row)) for row in rows]
    widths = [max(map(columns, column)) for column in zip(titles, *rows, strict=True)]

    def line(left: str, middle: str, right: str) -> str:
        return left + middle.join("─" * (width + 2) for width in widths) + right

    yield line("┌", "┬", "┐")
    yield "│" + "│".join(f" {title:^{width}} " for title, width in zip(titles, widths, strict=True)) + "│"
    yield line("├", "┼", "┤")
    for row in rows:
        yield "│" + "│".join(f" {padded(cell, width, '>')} " for cell, width in zip(row, widths, strict=True)) + "│"
    yield line("└", "┴", "┘")


def show_response(response: KeyResponse, value_only: bool = False) -> None:
    """Print a response. With ``value_only``, omit the keys in the format "simple"."""
    show(response, _response_lines(response, value_only), fields=_response_fields(response))


def pair_lines(pair: KeyValue, value_only: bool = False) -> Iterable[Line]:
    """A key and its value, each on its own line."""
    if not value_only:
        yield _format_bytes(pair.key)
    yield _format_bytes(pair.value)


def pair_fields(pair: KeyValue, prefix: str = "") -> Fields:
    """A key in the format "fields"."""
    yield f"{prefix}Key", pair.key
    yield f"{prefix}CreateRevision", pair.create_revision
    yield f"{prefix}ModRevision", pair.mod_revision
    yield f"{prefix}Version", pair.version
    yield f"{prefix}Value", pair.value
    yield f"{prefix}Lease", id_value(pair.lease, "016x")


def _format_bytes(data: bytes) -> bytes:
    """The bytes, each written as ``\\x…`` with ``--hex``."""
    return b"".join(b"\\x%02x" % byte for byte in data) if current_settings().hex else data


def _response_lines(response: KeyResponse, value_only: bool) -> Iterable[Line]:
    match response:
        case pb.RangeResponse():
            pairs: Sequence[KeyValue] = response.kvs
        case pb.PutResponse():
            yield "OK"
            pairs = [response.prev_kv] if response.HasField("prev_kv") else []
        case pb.DeleteRangeResponse():
            yield str(response.deleted)
            pairs = response.prev_kvs
        case _:
            yield "SUCCESS" if response.succeeded else "FAILURE"
            for part in _parts(response):
                yield ""
                yield from _response_lines(part, value_only)
            return
    for pair in pairs:
        yield from pair_lines(pair, value_only)


def _response_fields(response: KeyResponse) -> Fields:
    yield from header_fields(response.header)
    match response:
        case pb.RangeResponse():
            for pair in response.kvs:
                yield from pair_fields(pair)
            yield "More", response.more
            yield "Count", response.count
        case pb.PutResponse():
            if response.HasField("prev_kv"):
                yield from pair_fields(response.prev_kv, "Prev")
        case pb.DeleteRangeResponse():
            yield "Deleted", response.deleted
            for pair in response.prev_kvs:
                yield from pair_fields(pair, "Prev")
        case _:
            yield "Succeeded", response.succeeded
            for part in _parts(response):
                yield from _response_fields(part)


def _parts(response: pb.TxnResponse) -> Iterable[KeyResponse]:
    for result in response.responses:
        part: KeyResponse = getattr(result, result.WhichOneof("response") or "response_txn")
        yield part

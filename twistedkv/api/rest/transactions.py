"""``POST /txn``: a transaction in JSON, with keys and values as plain text."""

import binascii
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import orjson

from twistedkv.api.http.jsonslices import slice_bytes
from twistedkv.api.rest.directories import prefix_warning
from twistedkv.api.rest.documents import Document, entry_of
from twistedkv.api.rest.exchange import RestExchange
from twistedkv.api.rest.problems import ProblemError, ProblemKind, invalid, quoted
from twistedkv.api.rest.requests import MAX_REVISION
from twistedkv.errors import KVError, TooManyOpsError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import Compare
from twistedkv.protocols.http import JSON, CompleteResponse, HeaderFields
from twistedkv.protocols.parts import Part, take_fields
from twistedkv.scheduling.slices import Steps, at_once
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.core.readmemory import ReadMemory, ReadReservation
from twistedkv.storage.mvcc.store import Store

_EXAMPLE: Final = '{"if": [{"key": "a", "value": "1"}], "then": [{"op": "put", "key": "a", "value": "2"}], "else": []}'
_LISTS: Final = ("if", "then", "else")
_OPERATORS: Final = {"=": Compare.EQUAL, "!=": Compare.NOT_EQUAL, "<": Compare.LESS, ">": Compare.GREATER}
_NUMBERS: Final = {"mod_revision": Compare.MOD, "create_revision": Compare.CREATE, "version": Compare.VERSION}
_TARGETS: Final = ("value", "value_base64", *_NUMBERS, "exists")
# A condition or an operation has fewer quotes than this, and fewer commas and brackets outside strings.
_MARKS_PER_ITEM: Final = 16


@dataclass(frozen=True, kw_only=True, slots=True)
class TransactionHandler:
    """Answers the requests for transactions."""

    store: Store
    max_ops: int
    memory: ReadMemory
    slicer: Slicer

    async def answer(self, exchange: RestExchange, body: bytes, reason: bytes) -> CompleteResponse:
        """Run a transaction with the message ``reason``. The status is 200 whether its conditions hold or not."""
        txn = parse_transaction(body, self.max_ops)
        txn.message = reason
        warnings = {True: self._warning(txn.success), False: self._warning(txn.failure)}
        call = await exchange.call(TXN, txn.SerializeToString())
        message, call.parts = list[Part](call.parts), ()
        size_bytes = sum(map(len, message))
        if size_bytes <= slice_bytes(self.slicer.size):
            response = at_once(self._encode(exchange, message, warnings, None))
            return response._replace(body=b"".join(response.parts), parts=())
        encode = partial(self._encode, exchange, message, warnings)
        steps = self.memory.run(exchange.take_over(call), lambda: size_bytes, encode)
        try:
            return await exchange.wait_for(self.slicer.run(steps, call.client))
        except KVError as error:
            raise results_lost(error.text.removeprefix("twistedkv: ")) from None

    def _warning(self, operations: Sequence[pb.RequestOp]) -> Document:
        """The warning about the first deleted prefix that lacks its slash."""
        prefixes = (op.request_delete_range.key for op in operations if op.request_delete_range.range_end)
        return next(filter(None, (prefix_warning(self.store, prefix) for prefix in prefixes)), {})

    def _encode(
        self,
        exchange: RestExchange,
        message: list[Part],
        warnings: Mapping[bool, Document],
        reservation: ReadReservation | None,
    ) -> Steps[CompleteResponse]:
        """Encode a ``TxnResponse``, which may have a large value for each operation.

        Args:
            warnings: the warning to add if the conditions held (True), and if they did not (False).
            reservation: grows with the JSON, which escapes make up to six times as long. None for a small response.
        """
        whole = pb.TxnResponse()  # This collects all fields except the results.
        results: list[bytes] = []
        while data := take_fields(message, slice_bytes(self.slicer.size)):
            whole.MergeFromString(data)
            for result in whole.responses:
                # The copy frees orjson's buffer, which is ten times as large and counts against `ulimit -d`.
                results += (b",", memoryview(orjson.dumps(_result_of(result))).tobytes())
            whole.ClearField("responses")
            if reservation is not None:
                exchange.held_bytes = sum(map(len, results))
                yield from reservation.grow(exchange.held_bytes)
                yield
        revision = whole.header.revision
        members = orjson.dumps({"succeeded": whole.succeeded, "revision": revision, **warnings[whole.succeeded]})
        opening = members.removesuffix(b"}") + b',"results":['
        fields = HeaderFields([*JSON.pairs, (b"KV-Revision", b"%d" % revision)])
        return CompleteResponse(200, fields, b"", parts=[opening, *results[1:], b"]}\n"])


def results_lost(cause: str) -> ProblemError:
    """The error for a transaction that has run, but whose response cannot be sent."""
    detail = f"The transaction has run, but its results are lost: {cause}. Read the keys before you repeat it."
    return ProblemError(ProblemKind.OUTCOME_UNKNOWN, detail)


def parse_transaction(body: bytes, max_ops: int) -> pb.TxnRequest:
    """Parse the body of a request. Raises a ProblemError that says where it is malformed, or TooManyOpsError."""
    members = _Members(_parse_json(body, max_ops), "The body")
    compares, success, failure = (members.items(name) for name in _LISTS)
    members.finish(_LISTS)
    return pb.TxnRequest(
        compare=[_compare_of(compare) for compare in compares],
        success=[_operation_of(op) for op in success],
        failure=[_operation_of(op) for op in failure],
    )


class _Members:
    """A JSON object whose members are removed as they are read, so that unknown members can be refused at the end."""

    def __init__(self, value: object, place: str) -> None:
        if not isinstance(value, dict):
            raise invalid(f"{place} must be a JSON object. A transaction looks like {_EXAMPLE}.")
        self.place = place
        self.values: dict[str, object] = value

    def items(self, name: str) -> list[_Members]:
        items = self.values.pop(name, [])
        if not isinstance(items, list):
            raise invalid(f'"{name}" must be a list. A transaction looks like {_EXAMPLE}.')
        return [_Members(value, f"{name}[{number}]") for number, value in enumerate(items)]

    def has(self, name: str) -> bool:
        return name in self.values or f"{name}_base64" in self.values

    def data(self, name: str, *, may_be_empty: bool = False) -> bytes:
        """The member ``name`` as UTF-8, or the bytes of ``name_base64``."""
        given = name if name in self.values else f"{name}_base64"
        if given not in self.values:
            raise invalid(f'{self.place} needs "{name}".')
        text = self.values.pop(given)
        if not isinstance(text, str):
            raise invalid(f'In {self.place}, "{given}" must be a string. Put it in quotes.')
        try:
            data = text.encode() if given == name else binascii.a2b_base64(text, strict_mode=True)
        except ValueError:
            kind = f'valid Unicode; send bytes as "{name}_base64"' if given == name else "Base64 with padding"
            raise invalid(f'In {self.place}, "{given}" is not {kind}.') from None
        if not (data or may_be_empty):
            raise invalid(f'In {self.place}, "{given}" must not be empty.')
        return data

    def number(self, name: str) -> int:
        number = self.values.pop(name)
        if (
            isinstance(number, bool)
            or not isinstance(number, int | float)
            or not 0 <= number <= MAX_REVISION
            or number % 1
        ):
            raise invalid(f'In {self.place}, "{name}" must be a whole number from 0 on, without quotes.')
        return int(number)

    def choice(self, name: str, choices: Sequence[str], default: str | None = None) -> str:
        chosen = self.values.pop(name, default)
        if chosen not in choices:
            raise invalid(f'In {self.place}, "{name}" must be one of {", ".join(choices)}.')
        return str(chosen)

    def finish(self, expected: Sequence[str]) -> None:
        for name in self.values:
            raise invalid(f"{self.place} cannot have {quoted(name)}. It takes only {', '.join(expected)}.")


def _compare_of(members: _Members) -> Compare:
    compare = Compare(key=members.data("key"))
    target = next((target for target in _TARGETS if target in members.values), None)
    if target is None:
        raise invalid(f"{members.place} needs one of {', '.join(_TARGETS)}.")
    if target == "exists":
        exists = members.values.pop(target)
        if not isinstance(exists, bool):
            raise invalid(f'In {members.place}, "exists" must be true or false.')
        compare.target, compare.version = Compare.VERSION, 0
        compare.result = Compare.GREATER if exists else Compare.EQUAL
        members.finish(("key", target))
        return compare
    if target in _NUMBERS:
        compare.target = _NUMBERS[target]
        setattr(compare, target, members.number(target))
    else:
        compare.target, compare.value = Compare.VALUE, members.data("value", may_be_empty=True)
    compare.result = _OPERATORS[members.choice("operator", list(_OPERATORS), default="=")]
    members.finish(("key", target, "operator"))
    return compare


def _operation_of(members: _Members) -> pb.RequestOp:
    operation = pb.RequestOp()
    match members.choice("op", ("get", "put", "delete")):
        case "get":
            operation.request_range.key = members.data("key")
            members.finish(("op", "key"))
        case "put":
            operation.request_put.key = members.data("key")
            operation.request_put.value = members.data("value", may_be_empty=True)
            members.finish(("op", "key", "value"))
        case _:
            delete = operation.request_delete_range
            if members.has("prefix"):
                delete.key, delete.range_end = prefix_range(members.data("prefix"))
            else:
                delete.key = members.data("key")
            members.finish(("op", "either key or prefix"))
    return operation


def _parse_json(body: bytes, max_ops: int) -> object:
    try:
        # PowerShell writes UTF-16, and Notepad writes a byte order mark.
        text = body.decode(json.detect_encoding(body))
    except UnicodeDecodeError:
        raise invalid('The body is not UTF-8. Send other bytes as "key_base64" or "value_base64".') from None
    _check_size(text, _MARKS_PER_ITEM * (len(_LISTS) * max_ops + 1))
    try:
        return json.loads(text, object_pairs_hook=_without_repeats)
    except (ValueError, RecursionError) as error:
        raise invalid(f"The body is not JSON: {error}. A transaction looks like {_EXAMPLE}.") from None


def _check_size(text: str, max_marks: int) -> None:
    """Refuse JSON with far too many items before it is parsed, because parsing it would block the member."""
    if len(text) <= max_marks:
        return
    unescaped = text.replace("\\\\", "").replace('\\"', "")
    if unescaped.count('"') > max_marks:
        raise TooManyOpsError
    outside_strings = "".join(unescaped.split('"')[::2])
    if sum(map(outside_strings.count, ",[{")) > max_marks:
        raise TooManyOpsError


def _without_repeats(members: list[tuple[str, Any]]) -> Mapping[str, Any]:
    found: dict[str, Any] = {}
    for name, value in members:
        if name in found:
            raise ProblemError(
                ProblemKind.INVALID_REQUEST, f"An object in the body has {quoted(name)} twice. Give it once."
            )
        found[name] = value
    return found


def _result_of(result: pb.ResponseOp) -> Document:
    if result.HasField("response_put"):
        return {"op": "put"}
    if result.HasField("response_delete_range"):
        return {"op": "delete", "deleted": result.response_delete_range.deleted}
    pairs = result.response_range.kvs
    return {"op": "get", "exists": bool(pairs), **(entry_of(pairs[0]) if pairs else {})}

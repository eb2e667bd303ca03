"""``txn``: reads a transaction from standard input."""

import re
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

import click

from twistedkv.cli.arguments import exact_arguments, message_option
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.connections.target import lacks_password, piped_password
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus, lease_id_hint, with_lease_id_hint
from twistedkv.cli.kv.keys import ask_deleting, delete, delete_request, get, put, put_request, range_request
from twistedkv.cli.kv.lines import InputLines, trimmed, typed_words
from twistedkv.cli.output import quoted, show_response
from twistedkv.client import methods
from twistedkv.gocompat.words import QUOTED, parse_int, unescape
from twistedkv.pb import rpc_pb2 as pb

_COMPARE: Final = re.compile(rf"([^(]*)\(\s*(?:({QUOTED})\s*(?:\)\s*(\S+)\s*({QUOTED})?)?)?")
_COMPARE_FORM: Final = 'write each comparison on its own line, as in value("KEY") = "VALUE"; all must be true'
_PASSWORD_PLACE: Final = "set TWISTEDKVCTL_PASSWORD, or without a terminal, write the password after the transaction"
_THREE_LISTS: Final = (
    "write the comparisons, the requests for success and those for failure, with one empty line after each"
)
_COMPARE_TARGETS: Final = {  # Each name maps to the comparison's target, and to the field for the expected value.
    **dict.fromkeys(("ver", "version"), (pb.Compare.VERSION, "version")),
    **dict.fromkeys(("c", "create"), (pb.Compare.CREATE, "create_revision")),
    **dict.fromkeys(("m", "mod"), (pb.Compare.MOD, "mod_revision")),
    **dict.fromkeys(("val", "value"), (pb.Compare.VALUE, "value")),
    "lease": (pb.Compare.LEASE, "lease"),
}
_COMPARE_RESULTS: Final = {
    "=": pb.Compare.EQUAL,
    "!=": pb.Compare.NOT_EQUAL,
    "<": pb.Compare.LESS,
    ">": pb.Compare.GREATER,
}
_REQUESTS: Final[dict[str, tuple[click.Command, str, Callable[..., Any]]]] = {
    "put": (put, "request_put", put_request),
    "get": (get, "request_range", range_request),
    "del": (delete, "request_delete_range", delete_request),
}


@click.command(cls=Command)
@exact_arguments("", "txn command does not accept argument")
@click.option("-i", "--interactive", is_flag=True, help="Prompt for each list.")
@message_option
def txn(interactive: bool, message: bytes) -> None:
    """Run several requests in one transaction.

    Reads three lists from standard input, each ended by an empty line: comparisons, the requests to run if all of them
    are true, and the requests to run otherwise. A comparison is one of value("KEY"), version("KEY"), create("KEY"),
    mod("KEY") (revisions) and lease("KEY"), followed by =, !=, < or > and a quoted value. Requests are put, get and del
    commands. Without a terminal, a missing password is read from the line after the transaction. Other text there
    is an error.

    \b
    Example:
      tkv txn <<'END'
      mod("greeting") > "0"
      \b
      get greeting
      \b
      put greeting "hello, world"
      \b
      END
    """
    lines, settings = InputLines(sys.stdin.buffer), current_settings()

    def parse_line[T](line: str, parse: Callable[[str], T]) -> T:
        try:
            return parse(line)
        except CommandError as error:
            if not lacks_password(settings) or sys.stdin.isatty():
                raise
            text = f"line {lines.number} of the transaction is invalid; it is not shown, because it may be the password"
            raise CommandError(text, error.status, _PASSWORD_PLACE) from None

    def read[T](title: str, parse: Callable[[str], T]) -> list[T]:
        if interactive:
            click.echo(title)
        return [parse_line(line, parse) for line in _read_list(lines)]

    prefixes: list[bytes] = []
    request = pb.TxnRequest(
        compare=read("compares:", parse_compare),
        success=read("success requests (get, put, del):", partial(parse_request, on_prefix=prefixes.append)),
        failure=read("failure requests (get, put, del):", partial(parse_request, on_prefix=prefixes.append)),
        message=message,
    )
    if lacks_password(settings):  # The password may already be in the buffer of ``lines``.
        settings.password = piped_password(lines.read_bytes)
    if lines.has_more():
        hint = f"{_THREE_LISTS}; {_PASSWORD_PLACE}" if lacks_password(settings) else _THREE_LISTS
        raise _invalid_input("there is text after the third empty line, which ends the transaction", hint)
    with with_lease_id_hint(*(f"{each.request_put.lease:x}" for each in (*request.success, *request.failure))):
        show_response(ask_deleting(methods.TXN, request, prefixes))


def parse_compare(line: str) -> pb.Compare:
    """Parse a comparison such as ``value("key") = "value"``."""
    match = _COMPARE.match(line)
    if match is None:
        raise _invalid_input(f"malformed comparison: {line}", _COMPARE_FORM)
    target, key, operator, value = (part or "" for part in match.groups())
    if not value:
        parts = f'{target}({key or quoted("")}) {operator} ""'
        raise _invalid_input(f"malformed comparison: {line}; got {parts}", _COMPARE_FORM)
    if rest := line[match.end() :].strip():
        raise _invalid_input(f"malformed comparison: {line} (unexpected {rest})", _COMPARE_FORM)
    if target not in _COMPARE_TARGETS:
        raise _invalid_input(f"malformed comparison: {line} (unknown target {target})")
    if operator not in _COMPARE_RESULTS:
        raise _invalid_input(f"malformed comparison: {line} (the operator must be =, !=, < or >)")
    code, field = _COMPARE_TARGETS[target]
    try:
        expected = unescape(value)
        compare = pb.Compare(key=key_bytes(unescape(key)), target=code, result=_COMPARE_RESULTS[operator])
        if field == "value":
            compare.value = key_bytes(expected)
        else:
            setattr(compare, field, parse_int(expected, 16 if field == "lease" else 10))
    except ValueError:
        advice = lease_id_hint(value.strip('"')) if field == "lease" else ""
        raise _invalid_input(f"invalid txn compare request: {line}", advice) from None
    return compare


def parse_request(line: str, on_prefix: Callable[[bytes], object]) -> pb.RequestOp:
    """Parse a request that is written as a command. ``on_prefix`` gets the prefix of a deletion that needs a check."""
    try:
        name, *arguments = typed_words(line)
    except ValueError as error:
        raise _invalid_input(f"invalid txn request: {line} ({error})") from None
    if not arguments:
        raise _invalid_input(f"invalid txn compare request: {line}")
    if name not in _REQUESTS:
        raise _invalid_input(f"invalid txn request: {line}")
    command, field, build = _REQUESTS[name]
    # A transaction can neither grant a lease nor look up a time.
    params = [param for param in command.params if param.name not in ("ttl", "at")]
    parser = Command(name, params=params, callback=build)
    try:
        with parser.make_context(name, arguments, parent=click.get_current_context()) as context:
            given = context.params
            if name == "put" and len(given["arguments"]) == 1 and not given["ignore_value"]:
                raise click.UsageError("write put KEY VALUE")  # Otherwise the following input would be the value.
            if given.get("message"):  # The server would ignore it.
                raise click.UsageError("a transaction has one message; write `tkv txn --message TEXT`")
            request = parser.invoke(context)
            if name == "del" and given["prefix"] and not given["partial_name"]:
                on_prefix(request.key)
            return pb.RequestOp(**{field: request})
    except click.UsageError as error:
        raise _invalid_input(f"invalid txn request: {line} ({error.format_message()})") from None


def _read_list(lines: InputLines) -> Iterable[str]:
    """The lines up to the next empty line."""
    while line := lines.read():
        if not (line := trimmed(line)):
            return
        yield line
    raise _invalid_input("unexpected end of input: each of the three lists must end with an empty line")


def _invalid_input(text: str, hint: str = "") -> CommandError:
    return CommandError(text, ExitStatus.INVALID_INPUT, hint)

"""``put``, ``get``, ``del`` and ``compaction``."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click
from google.protobuf.message import Message

from twistedkv.cli.arguments import (
    consistency_option,
    exact_arguments,
    from_key_option,
    message_option,
    partial_name_option,
    prefix_option,
    prev_kv_option,
    refuse_extra,
    revision_option,
)
from twistedkv.cli.command import Command, current_settings
from twistedkv.cli.completion import complete_key
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error, with_lease_id_hint
from twistedkv.cli.options import complete_words
from twistedkv.cli.output import show_response
from twistedkv.cli.session import ask, ask_first_server, run_connected
from twistedkv.client import methods
from twistedkv.client.transport.retry import is_transient
from twistedkv.errors import Code, CompactedError, KVError, RateLimitedError
from twistedkv.gocompat.durations import parse_whole_seconds
from twistedkv.gocompat.words import parse_int
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY, prefix_range
from twistedkv.pb.methods import Method

if TYPE_CHECKING:  # slow to import
    from twistedkv.client.transport.channel import Channel

_ORDERS: Final = {"": pb.RangeRequest.NONE, "ASCEND": pb.RangeRequest.ASCEND, "DESCEND": pb.RangeRequest.DESCEND}
_SORT_TARGETS: Final = {
    "": pb.RangeRequest.KEY,
    "CREATE": pb.RangeRequest.CREATE,
    "KEY": pb.RangeRequest.KEY,
    "MODIFY": pb.RangeRequest.MOD,
    "VALUE": pb.RangeRequest.VALUE,
    "VERSION": pb.RangeRequest.VERSION,
}


@click.command(cls=Command)
@click.argument("arguments", nargs=-1, metavar="KEY [VALUE]", shell_complete=complete_key)
@click.option("--lease", default="0", metavar="ID", help="Attach the key to this lease.")
@click.option("--ttl", metavar="DURATION", help="Delete the key after this time, such as 90 (seconds) or 5m.")
@prev_kv_option
@click.option("--ignore-value", is_flag=True, help="Keep the current value.")
@click.option("--ignore-lease", is_flag=True, help="Keep the current lease.")
@message_option
def put(arguments: tuple[str, ...], lease: str, ttl: str | None, **options: Any) -> None:
    """Put a key. Without VALUE, read the value from standard input.

    Put quotes around a value with spaces. Write "--" before a value that starts with a dash.

    \b
    Examples:
      tkv put greeting hello
      tkv put greeting -- -hello-
      tkv put maintenance on --ttl=30m
      tkv put motd < /etc/motd
    """
    request = put_request(arguments, lease, **options)
    if ttl is None:
        with with_lease_id_hint(lease):
            show_response(ask(methods.PUT, request))
        return
    from twistedkv.client.kv.expiring import put_expiring  # imports Twisted

    if request.lease or request.ignore_lease:
        raise _exclusive("--ttl", "--lease" if request.lease else "--ignore-lease")
    ttl_s = 0
    with suppress(ValueError):
        ttl_s = parse_whole_seconds(ttl)
    if not 1 <= ttl_s < 2**63:
        raise CommandError(
            f"--ttl needs whole seconds, at least 1, such as 90 or 5m, not {ttl!r}", ExitStatus.BAD_ARGUMENTS
        )
    show_response(run_connected(lambda channel: put_expiring(channel, request, ttl_s)))


@click.command(cls=Command)
@click.argument("arguments", nargs=-1, metavar="KEY [RANGE_END]", shell_complete=complete_key)
@prefix_option
@from_key_option
@click.option("--limit", type=int, default=0, metavar="N", help="Maximum number of keys; 0 means no limit.")
@revision_option
@click.option("--at", metavar="TIME", help='Read the data as of this time, such as "1 hour ago".')
@click.option("--order", default="", metavar="ORDER", shell_complete=complete_words(_ORDERS), help="ASCEND or DESCEND.")
@click.option(
    "--sort-by",
    default="",
    metavar="TARGET",
    shell_complete=complete_words(_SORT_TARGETS),
    help="CREATE, KEY, MODIFY, VALUE or VERSION.",
)
@click.option("--keys-only", is_flag=True, help="Get keys without their values.")
@click.option("--count-only", is_flag=True, help="Get only the number of keys. Requires --write-out=fields.")
@click.option("--print-value-only", is_flag=True, help="Print only the values.")
@consistency_option
@click.option("--min-create-rev", type=int, default=0, metavar="REVISION", help="Minimum create revision.")
@click.option("--max-create-rev", type=int, default=0, metavar="REVISION", help="Maximum create revision.")
@click.option("--min-mod-rev", type=int, default=0, metavar="REVISION", help="Minimum modification revision.")
@click.option("--max-mod-rev", type=int, default=0, metavar="REVISION", help="Maximum modification revision.")
@click.option("--stream", is_flag=True, help="Stream the keys in small responses, if the server supports it.")
def get(
    arguments: tuple[str, ...],
    at: str | None,
    stream: bool,
    print_value_only: bool,
    count_only: bool,
    **selection: str,
) -> None:
    """Get a key or a range of keys.

    A range starts at KEY and ends before RANGE_END.

    TIME can be, for example, "2 days ago", 90m, 14:00, "yesterday 14:00", or 2026-12-17T14:00. A time without a zone is
    local time.

    \b
    Examples:
      tkv get greeting
      tkv get --prefix services/ --keys-only
      tkv get greeting --at "1 hour ago"
      tkv get --prefix "" --limit 10 --sort-by MODIFY --order DESCEND
    """
    request = range_request(arguments, count_only=count_only, **selection)  # type: ignore[arg-type]
    if at is not None and request.revision:
        raise _exclusive("--rev", "--at")
    response = None
    prefix = key_bytes(arguments[0]) if selection["prefix"] else b""
    # Only these options hide the keys. Otherwise the output shows what the prefix selects, so no warning is needed.
    unseen = prefix if print_value_only or count_only else b""
    if at is None and not stream and not (unseen and _may_lack_slash(unseen)):
        with suppress(CompactedError):  # _get() repeats the request and explains the error.
            response = ask_first_server(methods.RANGE, request)
    if response is None:
        response = run_connected(lambda channel: _get(channel, request, at, stream, unseen))
    if count_only and current_settings().write_out != "fields":
        raise CommandError("--count-only is only for `--write-out=fields`", ExitStatus.BAD_ARGUMENTS)
    if print_value_only and current_settings().write_out != "simple":
        raise CommandError("print-value-only is only for `--write-out=simple`", ExitStatus.BAD_ARGUMENTS)
    show_response(response, print_value_only)


@click.command("del", cls=Command)
@click.argument("arguments", nargs=-1, metavar="KEY [RANGE_END]", shell_complete=complete_key)
@prefix_option
@from_key_option
@prev_kv_option
@click.option("--range", "is_range", is_flag=True, help="Delete all keys from KEY up to RANGE_END.")
@partial_name_option
@message_option
def delete(partial_name: bool, **selection: Any) -> None:
    """Delete a key or a range of keys.

    A range requires --range, starts at KEY and ends before RANGE_END. A prefix such as shop is refused if it also
    selects keys such as shop-eu/a; write shop/, or add --partial-name.

    \b
    Examples:
      tkv del greeting
      tkv del --prefix services/
      tkv del --range a c
    """
    request = delete_request(**selection)
    prefixes = [request.key] if selection["prefix"] and not partial_name else []
    show_response(ask_deleting(methods.DELETE_RANGE, request, prefixes))


@click.command(cls=Command, example="compaction 1000")
@exact_arguments("REVISION", "compaction command needs 1 argument")
@click.option("--physical", is_flag=True, help="Wait until the old revisions have been removed from the database.")
def compaction(text: str, physical: bool) -> None:
    """Delete old revisions before REVISION. Current values are kept."""
    with as_command_error(ValueError):
        revision = parse_int(text)
    ask(methods.COMPACT, pb.CompactionRequest(revision=revision, physical=physical))
    click.echo(f"compacted revision {revision}")


def _may_lack_slash(prefix: bytes) -> bool:
    # A command without --prefix starts faster without this import.
    from twistedkv.keyspace.prefixes import may_lack_slash

    return may_lack_slash(prefix)


def ask_deleting[Q: Message, R: Message](method: Method[Q, R], request: Q, prefixes: Sequence[bytes]) -> R:
    """Make a call that deletes these prefixes, unless one of them selects keys outside its folder."""
    if not any(map(_may_lack_slash, prefixes)):
        return ask(method, request)
    from twistedkv.cli.kv.prefixes import refuse_other_folders

    async def check_and_ask(channel: Channel) -> R:
        for prefix in dict.fromkeys(prefixes):
            await refuse_other_folders(channel, prefix)
        return await channel.unary(method, request)

    return run_connected(check_and_ask)


def put_request(
    arguments: Sequence[str], lease: str, prev_kv: bool, ignore_value: bool, ignore_lease: bool, message: bytes
) -> pb.PutRequest:
    """The request for the arguments and options of ``put``."""
    usage = "put command needs 1 argument and input from stdin or 2 arguments"
    if not arguments:
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    value = b""
    if ignore_value:
        if len(arguments) > 1:
            raise CommandError("put command needs only 1 argument when 'ignore-value' is set", ExitStatus.BAD_ARGUMENTS)
    elif len(arguments) > 1:
        refuse_extra(arguments[2:], 'put quotes around text with spaces, as in `put KEY "two words"`')
        value = key_bytes(arguments[1])
    elif not (value := sys.stdin.buffer.read()):
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    with as_command_error(ValueError, text="bad lease ID ({}), expecting ID in Hex", status=ExitStatus.BAD_ARGUMENTS):
        lease_id = parse_int(lease, 16)
    return pb.PutRequest(
        key=key_bytes(arguments[0]),
        value=value,
        lease=lease_id,
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
        message=message,
    )


def range_request(
    arguments: Sequence[str],
    prefix: bool,
    from_key: bool,
    limit: int,
    revision: int,
    order: str,
    sort_by: str,
    keys_only: bool,
    count_only: bool,
    consistency: str,
    min_create_rev: int,
    max_create_rev: int,
    min_mod_rev: int,
    max_mod_rev: int,
    **display: object,
) -> pb.RangeRequest:
    """The request for the arguments and options of ``get``, except for those that only concern the output."""
    if not arguments:
        usage = "get command needs one argument as key and an optional argument as range_end"
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    if keys_only and count_only:
        raise _exclusive("--keys-only", "--count-only")
    if consistency not in ("l", "s"):
        raise CommandError(f'unknown consistency flag "{consistency}"', ExitStatus.BAD_FEATURE)
    key, range_end = _key_range(arguments, prefix, from_key)
    if order.upper() not in _ORDERS:
        raise CommandError(f"bad sort order {order}", ExitStatus.BAD_FEATURE)
    if sort_by.upper() not in _SORT_TARGETS:
        raise CommandError(f"bad sort target {sort_by}", ExitStatus.BAD_FEATURE)
    for name, low, high in (("Create", min_create_rev, max_create_rev), ("Mod", min_mod_rev, max_mod_rev)):
        if low > high > 0:
            raise CommandError(f"getMin{name}Rev(={low}) > getMax{name}Rev(={high})", ExitStatus.BAD_FEATURE)
    return pb.RangeRequest(
        key=key,
        range_end=range_end,
        limit=limit,
        revision=max(0, revision),
        sort_order=_ORDERS[order.upper()],
        sort_target=_SORT_TARGETS[sort_by.upper()],
        serializable=consistency == "s",
        keys_only=keys_only,
        count_only=count_only,
        min_create_revision=max(0, min_create_rev),
        max_create_revision=max(0, max_create_rev),
        min_mod_revision=max(0, min_mod_rev),
        max_mod_revision=max(0, max_mod_rev),
    )


def delete_request(
    arguments: Sequence[str],
    prefix: bool,
    from_key: bool,
    prev_kv: bool,
    is_range: bool,
    message: bytes,
    **checks: object,
) -> pb.DeleteRangeRequest:
    """The request for the arguments and options of ``del``."""
    if not 1 <= len(arguments) <= 2:
        usage = "del command needs one argument as key and an optional argument as range_end"
        raise CommandError(usage, ExitStatus.BAD_ARGUMENTS)
    key, range_end = _key_range(arguments, prefix, from_key)
    if len(arguments) > 1 and not is_range:
        hint = "use one `del KEY` for each key, in quotes if it has spaces; `del --range KEY RANGE_END` deletes a range"
        raise CommandError("del with two keys requires --range", ExitStatus.BAD_ARGUMENTS, hint)
    return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv, message=message)


def _key_range(arguments: Sequence[str], prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The ``key`` and ``range_end`` of a request."""
    if prefix and from_key:
        raise _exclusive("--prefix", "--from-key")
    key = key_bytes(arguments[0])
    if len(arguments) > 1:
        if prefix or from_key:
            text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
            raise CommandError(text, ExitStatus.BAD_ARGUMENTS)
        refuse_extra(arguments[2:], "use one `get KEY` for each key, in quotes if it has spaces")
        return key, key_bytes(arguments[1])
    if prefix:
        return prefix_range(key)
    return (key or b"\0", FROM_KEY) if from_key else (key, b"")


def _exclusive(one: str, other: str) -> CommandError:
    text = f"`{one}` and `{other}` cannot be set at the same time, choose one"
    return CommandError(text, ExitStatus.BAD_ARGUMENTS)


async def _get(
    channel: Channel, request: pb.RangeRequest, at: str | None, stream: bool, prefix: bytes
) -> pb.RangeResponse:
    """Get a range, as of a time unless that is None. Warn if ``prefix`` seems to lack its slash."""
    from twistedkv.cli.keyspace.revisions import compaction_error, parse_past_time, resolve_point  # imports Twisted
    from twistedkv.cli.kv.prefixes import find_overlap, warn_of_overlap

    if at is not None:
        time = parse_past_time(at, "; for a revision, use --rev")
        request.revision = await resolve_point(channel, time, serializable=request.serializable)
    try:
        warn_of_overlap(await find_overlap(channel, prefix, (request.revision,)))
        return await (_get_stream(channel, request) if stream else channel.unary(methods.RANGE, request))
    except CompactedError:
        raise await compaction_error(channel, request.key, request.range_end) from None


async def _get_stream(channel: Channel, request: pb.RangeRequest) -> pb.RangeResponse:
    """Get a range by RangeStream, and join the responses. Servers without it, such as etcd before 3.7, get a Range."""
    joined = pb.RangeResponse()
    stream = await channel.stream(methods.RANGE_STREAM)
    stream.send(request)
    stream.half_close()
    try:
        async for response in stream:
            joined.MergeFrom(response.range_response)
    except KVError as error:
        # Fall back to a Range call, which fails over to another server and waits if the user's rate limit is reached.
        if error.code != Code.UNIMPLEMENTED and not is_transient(error) and not isinstance(error, RateLimitedError):
            raise
        return await channel.unary(methods.RANGE, request)
    return joined

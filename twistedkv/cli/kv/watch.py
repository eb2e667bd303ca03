"""``watch``: prints changes as they happen, or runs a program for each."""

import math
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import click
from twisted.internet.defer import CancelledError, Deferred, DeferredQueue
from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.main import CONNECTION_DONE
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedkv.agent.supervisor import KILL_AFTER_S, Program, reaping_orphans
from twistedkv.cli.arguments import prefix_option, prev_kv_option, refuse_extra
from twistedkv.cli.command import Command, arguments_after_dashes, current_settings, prepare_long_run
from twistedkv.cli.completion import complete_key
from twistedkv.cli.encoding import key_bytes, key_text
from twistedkv.cli.failures import CommandError, ExitStatus, hint
from twistedkv.cli.kv.lines import typed_line, typed_words
from twistedkv.cli.output import Fields, Line, UnquotedText, header_fields, pair_fields, pair_lines, quoted, show
from twistedkv.cli.services.options import signal_group_option
from twistedkv.cli.session import run_connected
from twistedkv.client.config.options import PREFIXES
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import ConnectError
from twistedkv.client.transport.refusals import action_of
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event
from twistedkv.scheduling.reactor import Reactor

_READ_BYTES: Final = 1 << 16


class WatchArguments(NamedTuple):
    """The keys to watch, and the program to run for each event."""

    request: pb.WatchCreateRequest
    program: Sequence[str]
    signals_group: bool


@click.command(cls=Command)
@click.argument(
    "arguments", nargs=-1, metavar="[KEY [RANGE_END]] [-- PROGRAM [ARGUMENT]...]", shell_complete=complete_key
)
@prefix_option
@click.option("--rev", "revision", type=int, default=0, metavar="REVISION", help="Start at this revision.")
@prev_kv_option
@click.option("--progress-notify", is_flag=True, help="Print the current revision periodically if nothing changes.")
@click.option("-i", "--interactive", is_flag=True, help="Read watch commands from standard input.")
@signal_group_option
def watch(arguments: tuple[str, ...], interactive: bool, **options: Any) -> None:
    """Print changes to keys as they happen, until you press Ctrl-C.

    Watches KEY, or the range from KEY up to but not including RANGE_END. ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END
    can replace these arguments.

    Runs PROGRAM for each change, with the environment variables ETCD_WATCH_KEY, ETCD_WATCH_VALUE and
    ETCD_WATCH_EVENT_TYPE (all quoted) and ETCD_WATCH_REVISION.

    In interactive mode, each line of standard input is "watch" with its arguments, or "progress" to print the current
    revision.

    \b
    Examples:
      tkv watch --prefix services/
      tkv watch --prefix services/ -- ./reload.sh
    """
    if interactive:
        refuse_extra(arguments, 'with -i, write a line such as "watch KEY" to standard input')
        _run_reaping(_watch_interactively)
        return
    request, program, signals_group = parse_watch(arguments, **options)
    reason = _run_reaping(lambda channel: follow(channel, Watcher(channel, request), program, signals_group))
    raise CommandError(
        "watch is canceled by the server", ExitStatus.INTERRUPTED, hint(reason, current_settings(), action_of(request))
    )


def _run_reaping[T](work: Callable[[Channel], Awaitable[T]]) -> T:
    """Run ``work`` as ``run_connected`` does, and reap the orphaned processes that the user's programs leave behind."""

    async def reap_and_work(channel: Channel) -> T:
        with reaping_orphans(channel.reactor):
            return await work(channel)

    prepare_long_run()
    return run_connected(reap_and_work)


def parse_watch(
    arguments: Sequence[str],
    prefix: bool,
    revision: int,
    prev_kv: bool,
    progress_notify: bool,
    signals_group: bool,
    interactive: bool = False,
) -> WatchArguments:
    """Parse the arguments and options of ``watch``."""
    program = arguments_after_dashes()
    keys = _keys_from_environment()
    given = arguments[: len(arguments) - len(program or ())]
    if program is not None and not program:
        raise _usage_error("bad number of arguments (found separator --, but no commands)")
    if keys and given:
        raise _usage_error("bad number of arguments (found conflicting environment key)")
    keys = keys or [key_bytes(argument) for argument in given]
    if not 1 <= len(keys) <= 2:
        raise _usage_error("bad number of arguments")
    key, range_end = keys[0], b"".join(keys[1:])
    if prefix:
        if len(keys) > 1:
            raise _usage_error("`range_end` and `--prefix` are mutually exclusive")
        key, range_end = prefix_range(key)
    request = pb.WatchCreateRequest(
        key=key, range_end=range_end, start_revision=revision, prev_kv=prev_kv, progress_notify=progress_notify
    )
    return WatchArguments(request, program or (), signals_group)


def _keys_from_environment() -> list[bytes]:
    key, range_end = (
        next(filter(None, (os.environ.get(f"{prefix}WATCH_{name}") for prefix in PREFIXES)), "")
        for name in ("KEY", "RANGE_END")
    )
    if range_end and not key:
        raise _usage_error(f"ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={quoted(range_end)}")
    return [key_bytes(bound) for bound in (key, range_end) if bound]


def _usage_error(text: str) -> CommandError:
    return CommandError(text, ExitStatus.BAD_ARGUMENTS)


async def _watch_interactively(channel: Channel) -> None:
    """Execute the lines of standard input: ``watch`` with its arguments, and ``progress``.

    Raises:
        CommandError: the input has ended, or the program of a watch has failed.
    """
    lines: DeferredQueue[str | Exception] = DeferredQueue()
    source = _StandardInput(lines)
    channel.reactor.addReader(source)
    watchers: list[Watcher] = []
    parser = Command("watch", params=watch.params, callback=parse_watch)
    try:
        while True:
            line = await lines.get()
            if isinstance(line, Exception):
                raise line
            try:
                words = typed_words(line)
                if words[:1] == ["watch"]:
                    with parser.make_context("watch", words[1:], parent=click.get_current_context()) as context:
                        request, program, signals_group = parser.invoke(context)
                    watchers.append(Watcher(channel, request))
                    await _start(channel, watchers[-1], program, signals_group, lines)
                elif words == ["progress"]:
                    for watcher in watchers:
                        watcher.request_progress()
                else:
                    raise ValueError("only watch and progress are supported")
            except (ValueError, CommandError, click.UsageError) as error:
                reason = error.format_message() if isinstance(error, click.UsageError) else error
                click.echo(f"Invalid command {line} ({reason})", err=True)
    finally:
        channel.reactor.removeReader(source)
        for watcher in watchers:
            watcher.cancel()


def _start(
    channel: Channel,
    watcher: Watcher,
    program: Sequence[str],
    signals_group: bool,
    lines: DeferredQueue[str | Exception],
) -> Deferred[None]:
    """Start to follow a watch. Fires when the server has created it, so that a later ``progress`` includes it."""
    created: Deferred[None] = Deferred()

    def on_created(_: object = None) -> None:
        if not created.called:
            created.callback(None)

    def fail(failure: Failure) -> None:
        lines.put(failure.value if isinstance(failure.value, Exception) else EOFError())

    following = Deferred.fromCoroutine(follow(channel, watcher, program, signals_group, on_created))
    following.addErrback(fail).addCallback(on_created)
    return created


@implementer(IReadDescriptor)
class _StandardInput:
    """Puts the lines of standard input into a queue, and an error when it ends.

    Twisted's StandardIO would also make standard output non-blocking, and we print there.
    """

    def __init__(self, lines: DeferredQueue[str | Exception]) -> None:
        self._lines = lines
        self._rest = b""

    def fileno(self) -> int:
        return 0

    def logPrefix(self) -> str:
        return "stdin"

    def doRead(self) -> Any:
        data = os.read(0, _READ_BYTES)
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            self._lines.put(typed_line(line))
        return None if data else CONNECTION_DONE  # After CONNECTION_DONE, the reactor calls connectionLost().

    def connectionLost(self, reason: Failure) -> None:
        self._lines.put(CommandError("error reading watch request line: EOF", ExitStatus.INVALID_INPUT))


async def follow(
    channel: Channel,
    watcher: Watcher,
    program: Sequence[str],
    signals_group: bool,
    on_created: Callable[[], None] = lambda: None,
) -> str:
    """Print the events of a watch, and run ``program`` for each, until the server cancels the watch.

    Returns:
        Why the server has canceled it, which is also printed; "" if the client has.
    """
    # For a watch that was refused, etcdctl prints only a response with `canceled` set.
    reason, last = "", pb.WatchResponse(canceled=True)
    try:
        async for response in watcher:
            if response.created and response.canceled:
                reason = response.cancel_reason
            elif response.created:
                on_created()
            elif response.canceled:
                reason, last = cancel_error(response).text, response
            else:
                if not response.events:
                    click.echo(f"progress notify: {response.header.revision}")
                _show_events(response)
                for event in response.events if program else ():
                    await _run_for_event(channel.reactor, program, signals_group, response.header.revision, event)
    except ConnectError:
        raise
    except KVError as error:
        reason = watcher.cancel_reason or error.text
        last.compact_revision = getattr(error, "compact_revision", 0)
    if reason:
        click.echo(f"watch was canceled ({reason})", err=True)
        _show_events(last)
    return reason


async def _run_for_event(
    reactor: Reactor, program: Sequence[str], signals_group: bool, revision: int, event: Event
) -> None:
    """Run the user's program with the environment variables that etcdctl sets."""
    environment = {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": quoted(Event.EventType.Name(event.type)),
        "ETCD_WATCH_KEY": key_text(quoted(event.kv.key).encode()),
        "ETCD_WATCH_VALUE": key_text(quoted(event.kv.value).encode()),
    }
    running = Program(reactor, program, environment, signals_group=signals_group, abandoned_s=KILL_AFTER_S)
    try:
        status = await running.when_ended()
    except CancelledError:
        await running.stop(math.inf)
        raise
    if status:
        raise CommandError(f"command {' '.join(program)} failed with status {status}")


def _show_events(response: pb.WatchResponse) -> None:
    value = {
        "Header": response.header,
        "Events": list(response.events),
        "CompactRevision": response.compact_revision,
        "Canceled": response.canceled,
        "Created": response.created,
        "CancelReason": response.cancel_reason,
    }
    show(response, _event_lines(response.events), value, _event_fields(response))


def _event_lines(events: Sequence[Event]) -> Iterable[Line]:
    for event in events:
        yield Event.EventType.Name(event.type)
        if event.HasField("prev_kv"):
            yield from pair_lines(event.prev_kv)
        yield from pair_lines(event.kv)


def _event_fields(response: pb.WatchResponse) -> Fields:
    yield from header_fields(response.header)
    for event in response.events:
        yield "Type", UnquotedText(Event.EventType.Name(event.type))
        if event.HasField("prev_kv"):
            yield from pair_fields(event.prev_kv, "Prev")
        yield from pair_fields(event.kv)

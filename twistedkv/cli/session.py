"""Connects to the cluster that the global options name, and makes a command's calls.

Most commands make a single call. :func:`ask` makes it without Twisted, because importing Twisted takes longer than the
call. If the first server does not answer, :func:`run_connected` tries all servers and explains what is wrong.
"""

import signal
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial, wraps
from types import FrameType
from typing import TYPE_CHECKING, Any, Concatenate, Final, cast

from google.protobuf.message import Message

from twistedkv.cli.command import current_settings
from twistedkv.cli.connections.target import CommandTarget
from twistedkv.cli.failures import SignalError
from twistedkv.cli.options import GlobalSettings
from twistedkv.client.config.target import lacks_certificates, own_certificates_now
from twistedkv.client.transport.renewal import RENEWAL_LOG, is_check_due
from twistedkv.client.transport.retry import SERVER_FAILED, has_done_nothing
from twistedkv.errors import Code, KVError, RateLimitedError
from twistedkv.pb.methods import MEMBER_LIST, Method
from twistedkv.pb.rpc_pb2 import MemberListRequest
from twistedkv.protocols.grpc.client import DEFAULT_LIMITS, MessageLimits

if TYPE_CHECKING:
    from twisted.logger import LogEvent
    from twisted.python.failure import Failure

    from twistedkv.cli.connections.oneshot import BlockingConnection
    from twistedkv.client.transport.channel import Channel
    from twistedkv.client.transport.endpoints import Endpoint
    from twistedkv.scheduling.reactor import Reactor


# The timeout is short: with a slower server, the time to import Twisted does not matter.
_CONNECT_TIMEOUT_S: Final = 0.5


def ask[Q: Message, R: Message](method: Method[Q, R], request: Q) -> R:
    """Make one call and return the response.

    Raises:
        KVError: the server's refusal, or why no server could be reached.
    """
    response = ask_first_server(method, request)
    return run_connected(lambda channel: channel.unary(method, request)) if response is None else response


def ask_first_server[Q: Message, R: Message](method: Method[Q, R], request: Q) -> R | None:
    """Make a call without Twisted.

    Returns None if that is not possible, or if the call has failed and may be repeated.

    Raises:
        KVError: the server's refusal.
    """
    settings = current_settings()
    if settings.debug or settings.discovery_srv:
        return None
    target = CommandTarget.of(settings)
    if target.user or is_check_due(target.tls):  # Only a channel can log a user in, or renew the certificate.
        return None
    try:
        return _ask_directly(target, method, request, settings.command_timeout, _limits(settings))
    except KeyboardInterrupt:
        raise SignalError(signal.SIGINT) from None


def _ask_directly[Q: Message, R: Message](
    target: CommandTarget, method: Method[Q, R], request: Q, timeout_s: float, limits: MessageLimits
) -> R | None:
    from twistedkv.cli.connections.oneshot import BlockingConnection
    from twistedkv.protocols.tls.contexts import CertificateError, client_context

    endpoint = target.known_endpoints[0]
    try:
        context = client_context(target.tls, verify=target.verify) if endpoint.secure else None
        connection = BlockingConnection(endpoint, context, min(_CONNECT_TIMEOUT_S, timeout_s))
    except OSError, CertificateError:
        return None
    with connection:
        try:
            if not _sync_members(connection, target, endpoint):
                return None
            return connection.unary(method, request, timeout_s, target.metadata, limits)
        except RateLimitedError:
            return None  # A channel waits and repeats the call.
        except KVError as error:
            if has_done_nothing(error) or (error.code == Code.UNAVAILABLE and method.repeatable):
                return None
            raise


def _sync_members(connection: BlockingConnection, target: CommandTarget, endpoint: Endpoint) -> bool:
    """Save the member list for auto-sync. Returns whether the server responds, and is of the right cluster."""
    members = target.members
    if members is None or not members.is_saved:
        return True
    try:
        listed = connection.unary(MEMBER_LIST, MemberListRequest(), _CONNECT_TIMEOUT_S, target.metadata)
    except KVError as error:
        return error.code not in SERVER_FAILED
    if members.expected_cluster(target.endpoints, endpoint) not in (0, listed.header.cluster_id):
        return False
    members.update(target.endpoints, listed)
    return True


def process_reactor() -> Reactor:
    """The global reactor, which belongs to this command. It is slow to import."""
    from twisted.internet import reactor  # noqa: TID251 - the process is ours

    return cast("Reactor", reactor)


def run_connected[T](work: Callable[[Channel], Coroutine[Any, Any, T]]) -> T:
    """Run ``work`` with a channel to the cluster, and return its result.

    Ctrl-C cancels it: a CancelledError is raised where it waits, so it can clean up.
    """
    from twisted.logger import globalLogBeginner, globalLogPublisher, textFileLogObserver

    settings, reactor = current_settings(), process_reactor()
    if settings.debug:
        globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stderr)], redirectStandardIO=False)
    else:
        globalLogPublisher.addObserver(_print_failed_renewal)  # type: ignore[arg-type]

    async def connect_and_work() -> T:
        if settings.discovery_srv:
            from twistedkv.cli.connections.discovery import discover  # slow to import

            settings.endpoints = await discover(settings, reactor)
            settings.given.add("endpoints")  # This keeps a profile from replacing the discovered endpoints.
        async with open_channel(settings, reactor) as channel:
            return await work(channel)

    return run_reactor(connect_and_work, reactor)


def _print_failed_renewal(event: LogEvent) -> None:
    """Print a warning if a certificate renewal fails. Only long-running commands print the client's other events."""
    from twisted.logger import formatEvent

    if event.get("log_namespace") == RENEWAL_LOG:
        with suppress(OSError):
            sys.stderr.write(f"Warning: {formatEvent(event)}\n")


def connected[**P, T](command: Callable[Concatenate[Channel, P], Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Let :func:`run_connected` run an ``async`` command, whose first argument is the channel."""

    @wraps(command)
    def run(*arguments: P.args, **options: P.kwargs) -> T:
        return run_connected(lambda channel: command(channel, *arguments, **options))

    return run


def open_channel(settings: GlobalSettings, reactor: Reactor, wait_for_ready: bool = True) -> Channel:
    """A channel that is configured by the global options, or else by the profile."""
    from twistedkv.client.transport.channel import PING_INTERVAL_S, Channel
    from twistedkv.client.transport.endpoints import SettingNames

    target = CommandTarget.of(settings)
    return Channel(
        target.endpoints,
        reactor,
        target.tls,
        verify=target.verify,
        user=target.user,
        password=target.password,
        token=target.token,
        timeout_s=settings.command_timeout,
        connect_timeout_s=min(settings.dial_timeout, settings.command_timeout),
        wait_for_ready=wait_for_ready,
        # grpc-go has the same minimum, because servers reject frequent pings.
        ping_interval_s=max(settings.keepalive_time, PING_INTERVAL_S),
        ping_timeout_s=settings.keepalive_timeout,
        find_certificates=partial(own_certificates_now, settings) if lacks_certificates(settings) else None,
        setting_names=SettingNames("--cacert", "--cert and --key"),
        members=target.members,
        limits=_limits(settings),
    )


def _limits(settings: GlobalSettings) -> MessageLimits:
    """Unlike etcdctl, do not limit requests to 2 MiB by default, because the server may accept more."""
    return MessageLimits(
        request_bytes=settings.max_request_bytes or DEFAULT_LIMITS.request_bytes,
        response_bytes=settings.max_recv_bytes or DEFAULT_LIMITS.response_bytes,
    )


def run_reactor[T](work: Callable[[], Coroutine[Any, Any, T]], reactor: Reactor) -> T:
    """Run the reactor until ``work`` is done, and return its result.

    Raises:
        SignalError: a signal has cancelled the work, or has come too late for that.
    """
    from twisted.internet.defer import CancelledError, Deferred
    from twisted.python.failure import Failure

    results: list[T | Failure] = []
    signals: list[int] = []
    was_cancelled = False  # If a signal has cancelled the work, the work may treat that as its regular end.
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def begin() -> None:
        def interrupt(number: int, frame: FrameType | None) -> None:
            signal.signal(number, signal.SIG_DFL)  # A second signal ends the process at once.
            signals.append(number)
            reactor.callFromThread(cancel)

        def cancel() -> None:
            nonlocal was_cancelled
            was_cancelled |= not results
            running.cancel()

        for number in handlers:
            signal.signal(number, interrupt)
        # The work starts only now, because it may install its own signal handlers.
        running = Deferred.fromCoroutine(work())
        running.addBoth(results.append).addBoth(lambda _: reactor.stop())

    reactor.callWhenRunning(begin)
    reactor.run()
    for number, handler in handlers.items():  # Restore the handlers, because ours do nothing without the reactor.
        signal.signal(number, handler)
    (result,) = results
    if isinstance(result, Failure):
        if signals and result.check(CancelledError):
            raise SignalError(signals[0])
        result.raiseException()
    if signals and not was_cancelled:
        raise SignalError(signals[0])
    return result

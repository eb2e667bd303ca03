"""Gives a template its keys and services, and renders it again when they change."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredQueue
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread

from twistedkv.agent.errors import CommandError, file_error
from twistedkv.agent.messages import say
from twistedkv.agent.reads import TrackedReads
from twistedkv.agent.retries import RetryReporter
from twistedkv.agent.supervisor import SignalForwarder, run_until
from twistedkv.agent.supervisor.readiness import notify_ready
from twistedkv.agent.templates import Template, TemplateFunctions
from twistedkv.agent.templates.output import OutputFile
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.discovery.checks import in_thread
from twistedkv.client.discovery.instances import SERVICES, Instance, OnMalformed, log_malformed
from twistedkv.client.discovery.outages import ServerProbe
from twistedkv.client.discovery.statuses import STATUSES, entries_in, passing, statuses_of
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_lasting
from twistedkv.errors import KVError, PermissionDeniedError
from twistedkv.scheduling.deferreds import first_of

# The shortest time between the starts of two attempts. It is well below the drain time of 2 s.
MIN_INTERVAL_S: Final = 0.75
_DEPARTURE_SETTLE_S: Final = 0.1  # With this delay, instances that are stopped together cause only one reload.


async def render_once(channel: Channel, template: Template) -> bytes:
    """The text of the template, as of one revision."""
    return await _Rendering(channel, None).render(template)


async def follow_until_stopped(channel: Channel, template: Template, file: OutputFile, settle_s: float) -> None:
    """Keep the file current until a stop signal arrives. SIGHUP renders it again."""
    hangups = DeferredQueue[None]()
    with SignalForwarder(channel.reactor) as signals:
        following = Deferred.fromCoroutine(follow(channel, template, file, settle_s, hangups))
        stopping = Deferred.fromCoroutine(signals.until_stop(None, on_hangup=lambda: hangups.put(None)))
        await run_until(following, stopping)


async def follow(
    channel: Channel, template: Template, file: OutputFile, settle_s: float, requests: DeferredQueue[None]
) -> None:
    """Keep the file current. An instance that leaves waits neither for ``settle_s`` nor for the pause after a failure.

    Args:
        requests: each item asks for another attempt, which does not wait either.

    Raises:
        KVError: the first attempt was refused.
    """
    clock, catalogs = channel.reactor, _Catalogs(channel)
    retries, has_read = RetryReporter(channel.random), False
    try:
        while True:
            began_s, rendering = clock.seconds(), _Rendering(channel, catalogs)
            requests.pending.clear()  # This attempt serves all requests that have arrived so far.
            waits: list[Deferred[Any]] = []
            try:
                content = await rendering.render(template)
                has_read = True
                await catalogs.close(except_for=set(rendering.found))
                if await file.write(content):
                    say(f"wrote {file.path}")
                retries.succeeded()
                notify_ready()
            except (CommandError, KVError, OSError) as error:
                if isinstance(error, KVError) and is_lasting(error) and not has_read:
                    raise
                problem = CommandError(file_error(error)) if isinstance(error, OSError) else error
                waits.append(deferLater(clock, retries.failed(problem, "will try again")))
            changes = [
                template.until_edited(clock),
                rendering.reads.until_changed(settle_s),
                *(catalogs.until_departure(name, found) for name, found in rendering.found.items()),
            ]
            await first_of(requests.get(), *waits, *map(Deferred.fromCoroutine, changes))
            await deferLater(clock, max(0.0, began_s + MIN_INTERVAL_S - clock.seconds()))
    finally:
        await catalogs.close(except_for=set())


class _Catalogs:
    """A catalog for each name that the template asks for, because the user may lack the permission for the others.

    The catalogs show when an instance leaves, and which instances an outage must not remove. The template gets its
    instances from its own reads, so that they have the same revision as its other keys.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._probe = ServerProbe(channel)
        self._by_name: dict[str, Catalog] = {}

    async def open(self, name: str) -> Catalog:
        """The catalog of a service, or of all services if the name is empty."""
        if name not in self._by_name:
            self._by_name[name] = Catalog(self._channel, name, probe=self._probe)
        catalog = self._by_name[name]
        try:
            await catalog.begin()
        except KVError:
            self._by_name.pop(name, None)
            raise
        return catalog

    async def until_departure(self, name: str, found: list[Instance]) -> None:
        """Wait until one of the instances that were found under a name may no longer get requests."""
        catalog = self._by_name[name]
        addresses: dict[str, set[str]] = {}
        for instance in found:
            addresses.setdefault(instance.service, set()).add(instance.address)
        checked: dict[str, int] = {}  # The index at which each service was last checked.

        def has_lost_any(service: str) -> bool:
            if checked.get(service) == catalog.index(service):
                return False
            checked[service] = catalog.index(service)
            return not addresses[service] <= {instance.address for instance in catalog.instances(service)}

        while not any(map(has_lost_any, addresses)):
            await catalog.when_changed()
        await deferLater(self._channel.reactor, _DEPARTURE_SETTLE_S)

    async def close(self, except_for: set[str]) -> None:
        """Close the catalogs of all names except these."""
        for name in self._by_name.keys() - except_for:
            await self._by_name.pop(name).__aexit__()


class _Rendering:
    """One run of a template. It runs in a thread, so that it can wait for each key that it turns out to need.

    Args:
        catalogs: None if the file is written only once.

    Attributes:
        found: the instances that the template has got, by the name that it has asked for.
    """

    def __init__(self, channel: Channel, catalogs: _Catalogs | None) -> None:
        self._reactor = channel.reactor
        self._catalogs = catalogs
        self._denied: list[bytes] = []  # The status prefixes that the user may not read.
        self.reads = TrackedReads(channel)
        self.found: dict[str, list[Instance]] = {}

    async def render(self, template: Template) -> bytes:
        content = await in_thread(self._reactor, partial(template.render, TemplateFunctions(self._read, self._find)))
        if self._denied and self._catalogs is None:  # If there are catalogs, they log this advice themselves.
            prefixes = ", ".join(prefix.decode() for prefix in self._denied)
            say(f"to leave out disabled instances, grant the permission to read {prefixes}")
        return content

    def _read(self, name: bytes, is_prefix: bool) -> dict[bytes, bytes]:
        known = self.reads.known(name, is_prefix)
        return self._wait_for(partial(self.reads.read, name, is_prefix)) if known is None else known

    def _find(self, name: str) -> list[Instance]:
        if name not in self.found:
            folder = name.encode() + b"/" if name else b""
            pairs = self._read(SERVICES + folder, True)
            catalog = None if self._catalogs is None else self._wait_for(partial(self._catalogs.open, name))
            if catalog is None or catalog.has_statuses:
                pairs = pairs | self._maintenance(folder)
            # Ask for these only after the keys were read, because an outage may have begun while we waited for them.
            spared = {} if catalog is None else self._wait_for(partial(_spared_by, catalog, self.reads.revision))
            on_malformed: OnMalformed = log_malformed if catalog is None else _already_named
            self.found[name] = passing(statuses_of({**spared, **entries_in(pairs.items(), on_malformed)}))
        return self.found[name]

    def _maintenance(self, folder: bytes) -> dict[bytes, bytes]:
        """Read the maintenance keys below a folder.

        Health reports are left out. They change no file, but each one would put off the end of ``--settle``.
        """
        try:
            return self._wait_for(partial(self.reads.read_ending, STATUSES + folder, b"/maintenance"))
        except PermissionDeniedError:
            self._denied.append(STATUSES + folder)
            return {}

    def _wait_for[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        def begin() -> Any:
            return Deferred.fromCoroutine(work())

        result: T = blockingCallFromThread(self._reactor, begin)
        return result


async def _spared_by(catalog: Catalog, read_at: int) -> dict[bytes, Instance]:
    return catalog.spared(read_at)


def _already_named(key: bytes, error: ValueError) -> None:
    """Do nothing, because the catalog has already logged the malformed key."""

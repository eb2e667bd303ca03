"""Creates, renews and destroys sessions, each of which is a key with a lease.

=========================== ========================== ======================================================
Session                     Lease                      Renewed by
=========================== ========================== ======================================================
TTL, no check               twice the TTL              the client
short TTL, ``serfHealth``   twice the TTL              the client, which dies with its machine
no TTL, ``serfHealth``      :data:`NODE_LEASE_S`       the agent
long TTL, ``serfHealth``    :data:`NODE_LEASE_S`       the agent, as long as the client renews a second lease
no TTL, no check            does not expire            nobody
=========================== ========================== ======================================================

An agent that starts adopts its node's sessions with ``serfHealth``, unless the machine has rebooted or the agent was
away for more than :data:`MAX_ABSENCE_S`. The cluster measures the absence: if the freshest lease has 5 of its 30 s
left, the agent was away for 25 s. A new leader restarts all TTLs, so an outage of the cluster does not count.
"""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any, Final
from uuid import uuid4

from twisted.internet import defer
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.http.consul.keys.table import KeyOrPrefix, StoredKey
from twistedkv.agent.http.consul.query import ConsulRequestError
from twistedkv.agent.http.consul.sessions.boot import are_different_boots, boot_id, uptime_s
from twistedkv.agent.http.consul.sessions.definitions import Session
from twistedkv.agent.http.consul.sessions.releases import release_due
from twistedkv.agent.http.consul.sessions.renewer import LeaseRenewer
from twistedkv.agent.messages import say
from twistedkv.client.concurrency.lease import renew_once
from twistedkv.client.concurrency.task import PersistentTask
from twistedkv.client.discovery.catalog import Catalog
from twistedkv.client.kv.grants import grant_lease, revoke_lease
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.watcher import Watcher, cancel_error
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_outage
from twistedkv.errors import CompactedError, KVError, PermissionDeniedError
from twistedkv.keyspace.consulkeys import LOCKS, SESSIONS
from twistedkv.pb.methods import LEASE_TIME_TO_LIVE, PUT
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, WatchCreateRequest
from twistedkv.scheduling.deferreds import all_of, first_of
from twistedkv.scheduling.slices import in_slices

NODE_LEASE_S: Final = 30
MAX_ABSENCE_S: Final = 20
MAX_KEPT_SESSIONS: Final = 10_000  # The agent renews at most this many.

_INTERVAL_S: Final = NODE_LEASE_S / 3
_READ_INTERVAL_S: Final = 300  # This bounds the sets of new and of ended sessions.
_POLL_S: Final = 1.0
_RECENT_S: Final = 3  # A running agent has renewed some lease within this time.
_CONCURRENT_CHECKS: Final = 100
_LONGEST_LEASE_S: Final = 9_000_000_000  # This is the server's limit, 285 years.


@dataclass(frozen=True, slots=True)
class StoredSession:
    """A session in the cluster."""

    id: str
    session: Session
    lease: int
    revision: int

    def fields(self) -> dict[str, object]:
        """Consul's JSON for the session."""
        return {"ID": self.id, **self.session.fields(), "CreateIndex": self.revision, "ModifyIndex": self.revision}


class ClusterSessions(PersistentTask):
    """The sessions of all agents. Those of this node are renewed until the end of the ``async with`` block."""

    def __init__(self, channel: Channel, catalog: Catalog, node: str) -> None:
        super().__init__(channel, "read the sessions")
        self.node = node
        self._catalog = catalog
        self._kept: dict[int, StoredSession] = {}  # The sessions that this agent renews, by their leases.
        self._boot_id = boot_id()
        # The IDs of this node's sessions at ``_revision``, and of those that this agent has created or seen end since.
        self._live: set[str] = set()
        self._new: set[str] = set()
        self._gone: set[str] = set()
        self._revision = 0
        self._renewer = LeaseRenewer(channel, _INTERVAL_S, self._forget)

    async def create(self, session: Session) -> str:
        """Store a session, and return its ID."""
        if _is_kept(session) and len(self._kept) >= MAX_KEPT_SESSIONS:
            problem = f"This agent already renews {MAX_KEPT_SESSIONS} sessions; destroy those that are not in use"
            raise ConsulRequestError(problem, HTTPStatus.TOO_MANY_REQUESTS)
        session_id, leases = str(uuid4()), []
        try:
            for ttl_s in _lease_ttls_s(session):
                leases.append((await grant_lease(self._channel, LeaseGrantRequest(TTL=ttl_s)))[0].ID)
            session = replace(session, ttl_lease=leases[1]) if len(leases) > 1 else session
            session = replace(session, boot_id=self._boot_id)
            self._new.add(session_id)
            request = PutRequest(key=SESSIONS + session_id.encode(), value=session.encoded(), lease=leases[0])
            revision = (await self._channel.unary(PUT, request)).header.revision
        except KVError, CancelledError:
            self._new.discard(session_id)
            for lease in leases:
                Deferred.fromCoroutine(revoke_lease(self._channel, lease)).addErrback(lambda _: None)
            raise
        self._keep(StoredSession(session_id, session, leases[0], revision))
        return session_id

    async def renew(self, session_id: str) -> StoredSession | None:
        """Restart the TTL of a session. Returns None only if the cluster has confirmed that it has ended."""
        for found in (await self.read(session_id))[0]:
            if await renew_once(self._channel, found.session.ttl_lease or found.lease):
                return found
        return None

    async def destroy(self, session_id: str) -> None:
        """End a session if it exists, and release its keys."""
        for found in (await self.read(session_id))[0]:
            await self._destroy(found)

    async def read(self, session_id: str = "") -> tuple[list[StoredSession], int]:
        """Return one session, or all if the ID is empty, and the cluster's revision."""
        reader = RangeReader(self._channel, SESSIONS + session_id.encode(), is_prefix=not session_id)
        found = [
            StoredSession(
                pair.key.removeprefix(SESSIONS).decode(errors="replace"), session, pair.lease, pair.create_revision
            )
            async for pair in reader.pairs()
            if (session := Session.of(StoredKey.of(pair)))
        ]
        return found, reader.revision

    async def until_changed(self, session_id: str, revision: int, wait_s: float) -> bool:
        """Wait until what :meth:`read` returns changes after a revision. Returns False if the time is over before."""
        selection = KeyOrPrefix(SESSIONS + session_id.encode(), not session_id)
        request = WatchCreateRequest(key=selection.key, range_end=selection.range_end, start_revision=revision + 1)

        async def watch() -> None:
            with suppress(CompactedError), Watcher(self._channel, request, is_quiet=True) as watcher:
                async for response in watcher:
                    if response.canceled:
                        raise cancel_error(response)
                    if response.events:
                        return

        with suppress(defer.TimeoutError):
            await Deferred.fromCoroutine(watch()).addTimeout(wait_s, self._channel.reactor)
            return True
        return False

    async def _attempt(self) -> None:
        earlier = []
        with suppress(PermissionDeniedError):  # Sessions are optional. Each request for one reports this error.
            if self._begun:  # After a pause, the sessions of this process count as earlier ones, too.
                await self._read_own()
            earlier = [found for found in await self._read_own() if found.session.needs_node]
        rebooted = [found for found in earlier if are_different_boots(found.session.boot_id, self._boot_id)]
        adopted = [found for found in earlier if not are_different_boots(found.session.boot_id, self._boot_id)]
        if await self._was_away(adopted):
            await self._end(adopted, "the agent was away for too long")
            adopted = []
        for found in adopted:
            self._keep(found)
        self._succeeded()

        async def maintain() -> None:
            await _for_each([found for found in adopted if not found.session.boot_id], self._store_boot_id)
            with suppress(KVError):  # These sessions also expire, because they are not renewed.
                await self._end_rebooted(rebooted)
            await self._destroy_expired()

        await first_of(
            *map(Deferred.fromCoroutine, (self._renewer.run(MAX_ABSENCE_S), maintain(), self._end_revived()))
        )

    async def _read_own(self) -> list[StoredSession]:
        """Return this node's sessions except for the new ones, oldest first. Ends those that a restore has revived.

        If a session was created at revision 5, and did not exist at revision 9, only a restore can bring it back.
        """
        new, gone = self._new.copy(), self._gone.copy()
        sessions, revision = await self.read()
        own = {found.id: found for found in sessions if found.session.is_on(self.node)}
        unknown = own.keys() - self._live - self._new
        revived = gone | {name for name in unknown if own[name].revision <= self._revision}
        await self._end([found for found in sessions if found.id in revived], "a restore has revived it")
        earlier = [own[name] for name in own.keys() - revived - self._new]
        self._live, self._revision = own.keys() - revived, revision
        self._new -= new
        self._gone -= gone
        return sorted(earlier, key=lambda found: found.revision)

    async def _end_revived(self) -> None:
        """Read the sessions after each interruption, which may have been a restore. A watch would need more quota."""
        clock = self._channel.reactor
        connections, due_s = self._catalog.connections, clock.seconds() + _READ_INTERVAL_S
        while True:
            await deferLater(clock, _POLL_S)
            if connections != self._catalog.connections:
                connections, due_s = self._catalog.connections, 0
            if due_s <= clock.seconds():
                try:
                    await self._read_own()
                except KVError as error:
                    if is_outage(error):
                        continue
                due_s = clock.seconds() + _READ_INTERVAL_S

    async def _idle_s(self, sessions: Sequence[StoredSession]) -> int | None:
        """The time since an agent has renewed any of these sessions, rounded up; None if they need no agent."""
        newest = [found.lease for found in sessions if _is_kept(found.session)][-_CONCURRENT_CHECKS:]
        calls = [self._channel.unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=lease)) for lease in newest]
        leases = await all_of([Deferred.fromCoroutine(call) for call in calls])
        return min((lease.grantedTTL - lease.TTL for lease in leases if lease.TTL >= 0), default=None)

    async def _was_away(self, sessions: Sequence[StoredSession]) -> bool:
        idle_s = await self._idle_s(sessions) or 0
        # The last renewal was up to a second before the agent stopped; with 1.2, up to a whole interval.
        margin_s = 1 if all(found.session.boot_id for found in sessions) else _INTERVAL_S
        return idle_s > min(MAX_ABSENCE_S + margin_s, uptime_s() + 1)  # The uptime shows a reboot without a boot ID.

    async def _store_boot_id(self, found: StoredSession) -> None:
        value = replace(found.session, boot_id=self._boot_id).encoded()
        with suppress(KVError):  # The session works without it.
            await self._channel.unary(PUT, PutRequest(key=SESSIONS + found.id.encode(), value=value, ignore_lease=True))

    async def _end_rebooted(self, sessions: Sequence[StoredSession]) -> None:
        """End the sessions of another boot, unless an agent with the same node name is renewing some of them."""
        for _ in range(2 * _RECENT_S):
            idle_s = await self._idle_s(sessions)
            if idle_s is None or idle_s > _RECENT_S:
                await self._end(sessions, "the machine has rebooted")
                return
            await deferLater(self._channel.reactor, 1)

    async def _end(self, sessions: Sequence[StoredSession], reason: str) -> None:
        async def end(found: StoredSession) -> None:
            say(f"ending the session {found.id}, because {reason}")
            self._forget(found.lease)
            with suppress(PermissionDeniedError):  # It has locked a key through an agent with other permissions.
                await self._destroy(found)

        await _for_each(sessions, end)

    async def _clean_up(self) -> None:
        """Leave the sessions to expire, because applications keep their locks while the agent restarts."""

    def _keep(self, found: StoredSession) -> None:
        if _is_kept(found.session):
            self._kept[found.lease] = found
            self._renewer.add(found.lease)

    def _forget(self, lease: int) -> None:
        if found := self._kept.pop(lease, None):
            self._gone.add(found.id)
        self._renewer.discard(lease)

    async def _destroy_expired(self) -> None:
        """End the sessions that this agent renews, but whose clients no longer do."""
        while True:
            await deferLater(self._channel.reactor, _INTERVAL_S)
            with_ttl = [found for found in self._kept.values() if found.session.ttl_lease]
            await _for_each(with_ttl, self._destroy_if_expired)

    async def _destroy_if_expired(self, found: StoredSession) -> None:
        request = LeaseTimeToLiveRequest(ID=found.session.ttl_lease)
        with suppress(KVError):  # The next round tries again.
            if (await self._channel.unary(LEASE_TIME_TO_LIVE, request)).TTL < 0:
                await self._destroy(found)

    async def _destroy(self, found: StoredSession) -> None:
        lease = await self._channel.unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=found.lease, keys=True))
        for lease_id in filter(None, (found.lease, found.session.ttl_lease)):
            await revoke_lease(self._channel, lease_id)
        self._forget(found.lease)
        self._gone.add(found.id)
        with suppress(KVError):  # The agents that expose the keys also release them.
            await release_due(self._channel, [key.removeprefix(LOCKS) for key in lease.keys if key.startswith(LOCKS)])


async def _for_each(
    sessions: Sequence[StoredSession], act: Callable[[StoredSession], Coroutine[Any, Any, None]]
) -> None:
    for batch in in_slices(sessions, _CONCURRENT_CHECKS):
        await all_of([Deferred.fromCoroutine(act(found)) for found in batch])


def _is_kept(session: Session) -> bool:
    """Whether the agent renews the session's lease."""
    return session.needs_node and not 0 < session.lifetime_s <= NODE_LEASE_S


def _lease_ttls_s(session: Session) -> Iterator[int]:
    """The TTLs of a session's leases. The first one is that of its keys."""
    if _is_kept(session):
        yield NODE_LEASE_S
    if session.lifetime_s or not session.needs_node:
        yield session.lifetime_s or _LONGEST_LEASE_S

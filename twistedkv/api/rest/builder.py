"""Builds the HTTP API of a member, and connects each of its parts to the parts of the member that it needs."""

from collections.abc import Callable
from dataclasses import replace

from twistedkv.api.access import AccessControl
from twistedkv.api.interceptor import LEADERLESS_TIMEOUTS
from twistedkv.api.rest.directories import DirectoryHandler
from twistedkv.api.rest.exchange import RestServices
from twistedkv.api.rest.keys import KeyHandler
from twistedkv.api.rest.leases import KeyLeases
from twistedkv.api.rest.revisions import RevisionResolver
from twistedkv.api.rest.site import RestHandlers
from twistedkv.api.rest.transactions import TransactionHandler
from twistedkv.api.rest.watching.polls import LongPolls
from twistedkv.api.rest.watching.streams import EventStreams
from twistedkv.api.services.builder import reader_of
from twistedkv.protocols.rpc import CallObserver, MethodTable
from twistedkv.protocols.status import LogFailure
from twistedkv.quotas.users import UserLimits
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.member import Member


class RestAPI:
    """The HTTP API of one member, from :meth:`start` to :meth:`stop`.

    Args:
        table: the member's methods, with their checks.
        observer: counts and audits the calls that the requests make.
    """

    def __init__(
        self,
        member: Member,
        *,
        table: MethodTable,
        observer: CallObserver,
        access: AccessControl,
        passwords: PasswordHasher,
        users: UserLimits,
        log_failure: LogFailure,
    ) -> None:
        applier, config, clock = member.state.applier, member.config, member.reactor
        store, resolver = applier.store, RevisionResolver(member.state.cluster_clock.time_s)
        self._member = member
        self._access = access
        # The API has its own slicer, because the member's work must not wait for thousands of clients.
        self._slicer = replace(member.host.slicer)
        self._stop_observing: Callable[[], None] | None = None
        self.polls = LongPolls(
            hub=member.requests.hub,
            clock=clock,
            slicer=self._slicer,
            has_leader=lambda: member.has_usable_leader,
            leaderless_s=LEADERLESS_TIMEOUTS * config.election_timeout_ms / 1000,
            log_failure=log_failure,
            count_watches=users.count_watches,
        )
        leases = KeyLeases(lessor=applier.lessor, new_id=member.requests.ids.next_lease)
        self.handlers = RestHandlers(
            services=RestServices(
                table=table, observer=observer, auth=applier.auth, passwords=passwords, log_failure=log_failure
            ),
            keys=KeyHandler(store=store, leases=leases, resolver=resolver),
            directories=DirectoryHandler(store=store, reader=reader_of(member, access.identify), resolver=resolver),
            polls=self.polls,
            streams=EventStreams(store=store, resolver=resolver, clock=clock, slicer=self._slicer),
            transactions=TransactionHandler(
                store=store, max_ops=config.max_txn_ops, memory=member.requests.read_memory, slicer=self._slicer
            ),
            max_request_bytes=config.max_request_bytes,
        )

    def start(self) -> None:
        """Begin to observe changes of the leader, and of users and roles."""
        self._stop_observing = self._member.events.observe_leader(self.polls.leader_changed)
        self._access.changes.append(self.polls.auth_changed)

    def end_polls(self) -> None:
        """Answer the long polls, before the ports close. Their clients would otherwise lose their connections."""
        self.polls.stop()

    def stop(self) -> None:
        """End all work, after the ports have closed. May be called twice."""
        self.polls.stop()
        self._slicer.stop()
        if self._stop_observing is not None:
            self._stop_observing()
            self._stop_observing = None
            self._access.changes.remove(self.polls.auth_changed)

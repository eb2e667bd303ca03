"""The service that serves a member's APIs, its health, its metrics and its console on the client ports."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twistedkv.api.access import AccessControl
from twistedkv.api.audit import AuditRecorder
from twistedkv.api.http.endpoints import ClientEndpoints, MonitoringEndpoints
from twistedkv.api.http.health import MemberHealth
from twistedkv.api.interceptor import Interceptor
from twistedkv.api.rest.builder import RestAPI
from twistedkv.api.services.auth import DeleteUser
from twistedkv.api.services.builder import all_methods
from twistedkv.api.v2.site import v2_site
from twistedkv.api.v2.stats import V2Stats
from twistedkv.api.workloads import WorkloadAccess
from twistedkv.app.member.ports import ClientPorts, log_failure
from twistedkv.app.pki.files.options import tls_for_other_members
from twistedkv.app.platform import Platform
from twistedkv.protocols.handover import hand_over_clients
from twistedkv.protocols.rpc import CallObserver, ServerMethod
from twistedkv.quotas.builder import MemberQuotas
from twistedkv.server.auth.passwords import PasswordHasher, low_priority_threads
from twistedkv.server.auth.tokens import TokenProvider
from twistedkv.server.diagnosis.backupverifier import BackupVerifier
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration

if TYPE_CHECKING:
    from twistedkv.console.site import ConsoleSite

_log = Logger()


class ClientPortsService(Service):
    """Serves the clients of ``member``.

    Args:
        ports: the client ports, which are open already if this process has waited as a standby.
        audit: None without ``--audit-log``.
        is_stopping: whether the member's stop has begun. A transfer of leadership comes before this service stops.
    """

    def __init__(
        self,
        member: Member,
        platform: Platform,
        ports: ClientPorts,
        *,
        reconfiguration: Reconfiguration,
        v2_stats: V2Stats,
        tokens: TokenProvider,
        audit: AuditRecorder | None,
        certificates: list[ServerMethod],
        verifier: BackupVerifier | None,
        delete_user: DeleteUser,
        is_stopping: Callable[[], bool],
    ) -> None:
        config, reactor = member.config, platform.reactor
        self.ports = ports
        self._member = member
        self._reactor = reactor
        self._reconfiguration = reconfiguration
        self._v2_stats = v2_stats
        self._audit = audit
        self._is_stopping = is_stopping
        self._end_sessions: Callable[[], None] = lambda: None  # Ends the console's sessions, which sample the members.
        self._stop_jobs: Callable[[], None] = lambda: None  # Stops the console's jobs.
        self._threads = low_priority_threads()
        self._passwords = PasswordHasher(
            partial(platform.in_thread, pool=self._threads), config.bcrypt_cost, member.host.memory
        )
        self._access = AccessControl(
            applier=member.state.applier,
            when_applied=member.requests.apply_wait.when_applied,
            tokens=tokens,
            by_certificate=config.client_cert_auth,
            call_later=reactor.callLater,
        )
        self.quotas = MemberQuotas(member)
        self._table = all_methods(
            member,
            access=self._access,
            max_txn_ops=config.max_txn_ops,
            on_denied=audit.denied if audit else None,
            passwords=self._passwords,
            quotas=self.quotas,
            reconfiguration=reconfiguration,
            tokens=tokens,
            certificates=certificates,
            delete_user=delete_user,
            verifier=verifier,
        )
        self._observer: CallObserver = audit or member.metrics
        self._rest = RestAPI(
            member,
            table=self._table,
            observer=self._observer,
            access=self._access,
            passwords=self._passwords,
            users=self.quotas.users,
            log_failure=log_failure,
        )
        election_s = config.election_timeout_ms / 1000
        self._workloads = WorkloadAccess(member.state.applier.auth, ports.connections)
        self._interceptor = Interceptor(
            self._table,
            member,
            self._access,
            reactor.callLater,
            election_s,
            log_failure,
            self.quotas.users.checks,
            first_checks=[self._workloads.check] if config.workload_ca_file else [],
        )

    def startService(self) -> None:
        """Open the ports."""
        super().startService()
        self._threads.start()
        self.quotas.start()
        self._interceptor.start()
        self._rest.start()
        self._workloads.start()
        self._serve()
        config = self._member.config
        for what, urls in (
            ("HTTP clients", config.listen_client_http_urls),
            ("clients", config.listen_client_urls),
            ("metrics", config.listen_metrics_urls),
        ):
            for url in urls:
                _log.info("serving {what} on {url}", what=what, url=str(url))

    def stopService(self) -> Deferred[Any]:
        """Hand the clients over, and close the ports. The Deferred fires when all calls have ended or were aborted."""
        super().stopService()
        began_s = self._reactor.seconds()
        urls = [url for each in self._member.cluster.membership.members.values() for url in each.client_urls]
        handover = Deferred.fromCoroutine(
            hand_over_clients(self.ports.connections(), self._reactor, self._can_hand_over, urls)
        )
        handover.addErrback(lambda failure: _log.failure("cannot hand the clients over", failure))
        return handover.addCallback(self._close_ports, began_s)

    def _close_ports(self, _: object, began_s: float) -> Deferred[None]:
        self._rest.end_polls()
        self._stop_jobs()
        return self.ports.stop(since_s=began_s).addCallback(self._drained)

    def _can_hand_over(self) -> bool:
        """Whether the clients can continue at another member, and are served here until then."""
        member = self._member
        return not (member.stopped or member.is_leader) and member.has_usable_leader

    def _drained(self, _: object) -> None:
        self._end_sessions()
        self._workloads.stop()
        self._rest.stop()
        self._interceptor.stop()
        self.quotas.stop()
        self._threads.stop()

    def _serve(self) -> None:
        member, audit = self._member, self._audit
        config, metrics = member.config, member.metrics
        metrics.count_calls_of(self._table.by_path.values())
        v2 = None
        if config.serves_v2:
            on_answered = audit.answered_v2 if audit else None
            v2 = v2_site(member, self._reconfiguration, self._v2_stats, self._passwords, self._access, on_answered)
        health = MemberHealth(member, lambda: not self.running or self._is_stopping())
        quotas = self.quotas.metrics
        self.ports.serve(
            self._table,
            self._observer,
            endpoints=ClientEndpoints(health, metrics.exposition, metrics, quotas.for_clients),
            monitoring=MonitoringEndpoints(health, metrics.exposition, metrics, quotas.for_administrators),
            rest=self._rest.handlers,
            v2=v2,
            console=self._console() if config.enable_ui else None,
            admits_workload=self._workloads.admits,
        )

    def _console(self) -> ConsoleSite:
        from twistedkv.app.member.console import MemberLogin  # The console is rarely used, so its imports are deferred.
        from twistedkv.console.sessions import SessionStore
        from twistedkv.console.site import ConsoleSite

        config, reactor = self._member.config, self._reactor
        login = MemberLogin(config.name, reactor, self._access, self.ports.accept, tls_for_other_members(config))
        sessions = SessionStore(reactor)
        self._end_sessions = sessions.end_all
        self._stop_jobs = sessions.stop_jobs
        return ConsoleSite(sessions, self._member.host.wall_s, log_failure, login=login)

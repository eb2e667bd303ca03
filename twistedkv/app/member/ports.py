"""The ports for clients and for monitoring, as the options describe them."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from math import inf
from typing import Any, Final

from prometheus_client.metrics_core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.error import CannotListenError, ConnectionRefusedError
from twisted.internet.interfaces import IProtocol
from twisted.logger import Logger

from twistedkv.api.http.gateway import JSONGateway
from twistedkv.api.http.site import AccessRules, HTTPSite, PlainEndpoints
from twistedkv.api.rest.origins import AllowedOrigins
from twistedkv.api.rest.site import NoHandlers, RestHandlers, RestSite
from twistedkv.api.standby import refused_methods
from twistedkv.api.v2.site import V2Site
from twistedkv.api.workloads import WorkloadSite
from twistedkv.config.addresses import is_local, to_open
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.config.options import Config
from twistedkv.config.urls import MemberURL
from twistedkv.errors import Code, KVError
from twistedkv.pb.methods import REDEEM
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import Site
from twistedkv.protocols.http2.keepalive import KeepaliveSettings
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.httpserver import HTTP1Connection, HTTP1Server
from twistedkv.protocols.limitlog import LimitLog
from twistedkv.protocols.port import AcceptedConnection, HTTPPort
from twistedkv.protocols.rpc import CallObserver, CallPeer, MethodTable
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls.issued import INVITATION_NAME
from twistedkv.protocols.tls.layer import ServerContext
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.builder import GRPC_OVERHEAD_BYTES
from twistedkv.server.metrics.primitives import single

_THIS_PROCESS: Final = "this process"  # The purpose of the port that has no address and serves only this process.

_log = Logger()


class CertificateRequiredError(KVError):
    """A client has no certificate. Without ``--enable-ui``, the TLS handshake would have failed."""

    code, text = Code.UNAUTHENTICATED, "a client certificate is required"


class OnlyInvitedError(KVError):
    """A client has only the certificate of an invitation, which is valid for a single call."""

    code, text = Code.PERMISSION_DENIED, "twistedkv: an invitation is only for `twistedkv --join` or `tkv login`"


def _nobody(workload: str) -> bool:
    return False


class ClientPorts(Collector):
    """Opens the ports, and serves the API on them. What they serve can be replaced while they are open.

    Args:
        tls: certificates for the URLs that need them.
        wall_s: returns the wall-clock time in seconds since 1970.
        on_client: called with the certificate of each new connection, in DER.
    """

    def __init__(
        self,
        config: Config,
        reactor: Reactor,
        write_batch: WriteBatch,
        tls: ServerContext,
        wall_s: Callable[[], float],
        *,
        memory: MemoryAccount,
        on_client: Callable[[bytes], None],
    ) -> None:
        self._config = config
        self._memory = memory
        self._reactor = reactor
        self._write_batch = write_batch
        self._tls = tls
        self._max_message_bytes = config.max_request_bytes + GRPC_OVERHEAD_BYTES
        self._wall_s = wall_s
        self._on_client = on_client
        limits = HTTP2Limits(concurrent_streams=min(config.max_concurrent_streams, 2**31 - 1))
        self._limits = replace(limits, unsent_bytes=min(limits.unsent_bytes, memory.limit.hard.size_bytes // 4))
        # Over TLS, etcd serves gRPC through Go's HTTP server (embed/serve.go), which does not limit the clients' pings,
        # so we limit them only without TLS. Go's server sends no pings either, but we do, to detect dead clients.
        self._policed, self._free = (
            KeepaliveSettings(
                config.grpc_keepalive_min_time_s,
                config.grpc_keepalive_interval_s,
                config.grpc_keepalive_timeout_s,
                policed,
            )
            for policed in (True, False)
        )
        self._limit_log = LimitLog(reactor.seconds, _log.warn)
        self._ports: dict[str, HTTPPort] = {}  # The ports by their purpose.
        # Each of these fires when a port that could not be opened completely is closed again.
        self._failed: list[Deferred[None]] = []

    def serve(
        self,
        methods: MethodTable,
        observer: CallObserver,
        *,
        endpoints: PlainEndpoints,
        monitoring: PlainEndpoints,
        rest: RestHandlers | NoHandlers,
        v2: V2Site | None = None,
        console: Site | None = None,
        admits_workload: Callable[[str], bool] = _nobody,
    ) -> None:
        """Open the ports, or replace what they serve, and ask the connected clients to connect again.

        The site is built here, so that the same options apply whether the member serves, has no quorum or is a standby.

        Args:
            methods: the methods of gRPC and of the JSON gateway.
            observer: counts calls and bytes.
            endpoints: health, version and metrics on the client URLs.
            monitoring: the same on the metrics URLs.
            rest: answers the requests to the HTTP API.
            console: also serves browsers that lack the certificate that other clients need.
            admits_workload: see :meth:`twistedkv.api.workloads.WorkloadAccess.admits`.

        Raises:
            CertificateError: the certificate files cannot be used.
            twisted.internet.error.CannotListenError: an address is in use.
        """
        config, none = self._config, MethodTable(())
        urls = config.listen_client_urls + config.listen_client_http_urls
        is_plain_local = all(url.secure or is_local(url) for url in urls)
        site = HTTPSite(
            endpoints,
            self._wall_s,
            gateway=self._gateway(methods, observer) if config.enable_grpc_gateway else None,
            v2=v2,
            rules=AccessRules(frozenset(config.cors), frozenset(config.host_whitelist), is_plain_local),
            console=console,
            rest=RestSite(AllowedOrigins(config.cors), rest) if config.enable_http_api else None,
        )
        self._serve(_THIS_PROCESS, (), methods, site, observer, None, admits_workload)
        if config.listen_client_http_urls:
            self._serve("HTTP", config.listen_client_http_urls, none, site, observer, console, admits_workload)
            site, console = HTTPSite(None, self._wall_s), None  # The client URLs then serve only gRPC.
        self._serve("clients", config.listen_client_urls, methods, site, observer, console, admits_workload)
        self.serve_monitoring(monitoring, observer)

    def serve_monitoring(self, endpoints: PlainEndpoints, observer: CallObserver) -> None:
        """Like :meth:`serve`, but only for the metrics URLs. If they cannot be opened, the next call tries again."""
        if not self._config.listen_metrics_urls:
            return
        site = HTTPSite(endpoints, self._wall_s)
        try:
            self._serve("metrics", self._config.listen_metrics_urls, MethodTable(()), site, observer)
        except CannotListenError:
            self._failed.append(self._ports.pop("metrics").stop())
            raise

    @property
    def is_monitored(self) -> bool:
        """Whether the metrics URLs are open."""
        return "metrics" in self._ports

    def accept(self, user: str, host: str = "", number: int = 0, workload: str = "") -> IProtocol:
        """Create the server's end of a connection from this process.

        Args:
            user: the identity of its calls when authentication is enabled.
            host, number: the address of the browser that it serves, for the audit log.
            workload: the SPIFFE ID of that browser, if it is a workload.

        Raises:
            twisted.internet.error.ConnectionRefusedError: the ports are not open.
        """
        port = self._ports.get(_THIS_PROCESS)
        if port is None or port.stopping:
            raise ConnectionRefusedError
        return port.build(None, CallPeer(host, number, common_name=None, secure=False, user=user, workload=workload))

    def connections(self) -> list[AcceptedConnection]:
        """The open connections of all ports."""
        return [connection for port in self._ports.values() for connection in port.connections()]

    def certificates(self) -> set[bytes]:
        """The certificates of the clients that are connected now, in DER."""
        return set().union(*(port.certificates() for port in self._ports.values()))

    def go_certificates(self) -> set[bytes]:
        """The certificates of the connected clients that are Go programs."""
        return set().union(*(port.go_certificates() for port in self._ports.values()))

    def queued_handshakes(self) -> int:
        """The number of TLS handshakes that wait for this member."""
        return sum(len(port.handshakes.queued) for port in self._ports.values())

    def collect(self) -> Iterator[Metric]:
        """The metrics of the limits and of the TLS handshakes."""
        text = "Connections that a limit has closed, and calls that it has refused."
        reached = CounterMetricFamily("twistedkv_client_limits_reached_total", text, labels=["limit"])
        for limit, count in sorted(self._limit_log.counts.items()):
            reached.add_metric([limit], count)
        yield reached
        limiters = [port.handshakes for port in self._ports.values()]
        text = "TLS handshakes of clients that wait for this member."
        yield single("twistedkv_tls_handshakes_queued", "gauge", text, self.queued_handshakes())
        text = "TLS handshakes of clients that this member has refused or aborted."
        yield single("twistedkv_tls_handshake_failures_total", "counter", text, sum(each.failures for each in limiters))

    def stop(self, *, since_s: float = inf) -> Deferred[Any]:
        """Close the ports; see :meth:`HTTPPort.stop`. May be called twice."""
        return gatherResults([*self._failed, *(port.stop(since_s=since_s) for port in self._ports.values())])

    def _gateway(self, methods: MethodTable, observer: CallObserver) -> JSONGateway:
        slicer = Slicer(self._reactor, contention=self._write_batch.slicer.contention)
        return JSONGateway(methods, self._reactor, self._max_message_bytes, log_failure, observer, slicer)

    def _serve(
        self,
        purpose: str,
        urls: Sequence[MemberURL],
        methods: MethodTable,
        site: HTTPSite,
        observer: CallObserver,
        console: Site | None = None,
        admits_workload: Callable[[str], bool] = _nobody,
    ) -> None:
        nothing = HTTPSite(None, self._wall_s)
        redeem = methods.by_path.get(REDEEM.path)
        for_invited = refused_methods(OnlyInvitedError())
        if redeem is not None:
            for_invited.by_path[REDEEM.path] = redeem
        trusted, browsers, invited, workloads, other_workloads = (
            (table, plain, HTTP1Server(self._reactor, plain, self._write_batch, self._memory.limit))
            for table, plain in (
                (methods, site),
                (refused_methods(CertificateRequiredError()), console or nothing),
                (for_invited, nothing),
                (methods, WorkloadSite(site, is_admitted=True)),
                (methods, WorkloadSite(site, is_admitted=False)),
            )
        )

        def admit(peer: CallPeer) -> tuple[MethodTable, Site, HTTP1Server]:
            if peer.workload:
                return workloads if admits_workload(peer.workload) else other_workloads
            if peer.lacks_certificate:
                return browsers
            if peer.common_name == INVITATION_NAME:
                return invited
            self._on_client(peer.certificate)
            return trusted

        def http2(peer: CallPeer) -> GrpcServerConnection:
            keepalive = self._free if peer.secure else self._policed
            table, plain, _ = admit(peer)
            return GrpcServerConnection(
                table, peer, self._limits, self._max_message_bytes, log_failure, observer, keepalive, plain
            )

        def http1(peer: CallPeer) -> HTTP1Connection:
            return admit(peer)[2].connection(peer)

        if purpose in self._ports:
            self._ports[purpose].replace_protocols(http2, http1)
            return
        port = self._ports[purpose] = HTTPPort(
            self._reactor,
            http2,
            http1,
            self._write_batch,
            account=self._memory,
            limits=self._limit_log,
            admits_all=purpose == "metrics",
        )
        # For each address, whether its URLs use TLS. An address may be used both with and without TLS.
        schemes: dict[tuple[str, int, bool], set[bool]] = {}
        for url in to_open(urls):
            schemes.setdefault((url.host, url.port, url.is_socket), set()).add(url.secure)
        for (host, number, is_socket), secure in schemes.items():
            context = self._tls if True in secure else None
            if is_socket:
                port.listen_on_socket(host, context, plaintext=False in secure)
            else:
                port.listen(host, number, context, plaintext=False in secure, shared=self._config.socket_reuse_port)


def log_failure(error: BaseException, path: str) -> None:
    """Log an unexpected error of a client's call."""
    _log.error("{path} failed: {error!r}", path=path, error=error)

"""Lets a pod without data tell the other pods so, and ask them whether they have data.

It answers on the metrics port, because the pods may have no CA in common. A running member is asked on its peer port.
"""

import socket
import socketserver
import ssl
import sys
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from threading import Event, Thread
from typing import Any, Final

from twistedkv.config.addresses import is_wildcard
from twistedkv.config.options import Config
from twistedkv.config.urls import MemberURL
from twistedkv.pod.decision import Answer, EmptyPod, UnknownPod
from twistedkv.protocols.blockinghttp import blocking_get
from twistedkv.protocols.peer.identity import MEMBERS_PATH
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.server.bootstrap.plan import RunningCluster, parse_members

_PATH: Final = "/without-data"
_TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 0.5  # The pause before a pod asks again.
_WRONG_DATES: Final = (9, 10)  # OpenSSL x509_vfy.h: X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED


def log(text: str) -> None:
    """Write a line to the pod's log."""
    print(f"twistedkv: {text}", file=sys.stderr, flush=True)


class PeerPods:
    """The other pods, as one pod sees them before its member starts.

    Args:
        values: describes the cluster to begin. During an upgrade, pods with other values do not count as empty.
    """

    def __init__(self, config: Config, values: str) -> None:
        self._config = config
        self._values = values
        self._metrics_url = config.listen_metrics_urls[0]
        self._activity = ""
        self._is_empty = False
        self._is_listening = False

    def declare_empty(self) -> None:
        """Tell the other pods from now on that this one has no data from an earlier cluster.

        Raises:
            OSError: the metrics port cannot be opened.
        """
        self._is_empty = True
        self._listen()

    def report(self, activity: str) -> None:
        """Log what this pod does, if that has changed. Probes get it as the reason for not being ready."""
        self._listen()
        if activity != self._activity:
            self._activity = activity
            log(activity)

    def pause(self, reason: str) -> None:
        """Report why this pod waits, and sleep briefly."""
        self.report(f"waiting: {reason}")
        Event().wait(_PAUSE_S)

    def ask(self, tls: TLSConfig) -> dict[str, Answer]:
        """The answers of all other pods, by their names."""
        others = {name: urls[0] for name, urls in self._config.initial_cluster.items() if name != self._config.name}
        return {name: self._ask(name, url, tls) for name, url in others.items()}

    def _ask(self, name: str, peer_url: MemberURL, tls: TLSConfig) -> Answer:
        with suppress(OSError):  # That port is closed at the beginning of a member's start.
            response = blocking_get(peer_url.host, self._metrics_url.port, _PATH, timeout_s=_TIMEOUT_S)
            if response.status == HTTPStatus.OK:
                # The answer has the pod's name, because an outdated address may belong to another pod by now.
                is_same = response.body == self._declaration(name).encode()
                return EmptyPod() if is_same else UnknownPod("runs with other values; delete it if they are outdated")
        try:
            return _running_cluster(peer_url, tls)
        except ssl.SSLCertVerificationError as error:
            if error.verify_code in _WRONG_DATES:
                return UnknownPod(f"is rejected ({error.verify_message}); compare the clocks of both machines")
            return UnknownPod("has a certificate that this pod does not trust; see tkv help helm lost volume")
        except (OSError, ValueError) as error:
            return UnknownPod(f"does not answer ({error})")

    def _declaration(self, name: str) -> str:
        return f"{name} {self._values}"

    def _respond(self, path: str) -> tuple[HTTPStatus, str]:
        if path == "/livez":  # Kubernetes must not interrupt a long restore
            return HTTPStatus.OK, "ok"
        if path == _PATH and self._is_empty:
            return HTTPStatus.OK, self._declaration(self._config.name)
        return HTTPStatus.SERVICE_UNAVAILABLE, self._activity

    def _listen(self) -> None:
        """Open the metrics port, unless it is open. It closes when the process becomes the member."""
        if self._is_listening:
            return
        respond = self._respond

        class Request(BaseHTTPRequestHandler):
            timeout = _TIMEOUT_S

            def do_GET(self) -> None:
                status, text = respond(self.path)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(text.encode())

            def log_message(self, format: str, *args: Any) -> None:
                """Log nothing, because probes are not worth a line."""

        server = _Server(self._metrics_url.host, self._metrics_url.port, Request)
        Thread(target=server.serve_forever, daemon=True).start()
        self._is_listening = True


class _Server(socketserver.ThreadingTCPServer):
    """An HTTP server that, unlike ``http.server.HTTPServer``, does not wait for DNS to find its own name.

    Like a member, it listens on a wildcard address with the versions of IP that this machine has.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, host: str, port: int, handler: type[BaseHTTPRequestHandler]) -> None:
        if is_wildcard(host):
            host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), handler)

    def server_bind(self) -> None:
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore a client that has closed its connection early."""


def _running_cluster(url: MemberURL, tls: TLSConfig) -> RunningCluster:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(tls.trusted_ca_file)
    context.load_cert_chain(tls.cert_file, tls.key_file)
    response = blocking_get(url.host, url.port, MEMBERS_PATH, timeout_s=_TIMEOUT_S, tls=context)
    if response.status != HTTPStatus.OK:
        raise ValueError(f"status {response.status}")
    return RunningCluster(int(response.headers.get("X-Etcd-Cluster-ID", ""), 16), parse_members(response.body))

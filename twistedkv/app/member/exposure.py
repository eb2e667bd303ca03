"""Reports the ports that other machines can use without a certificate: in the log, and as a metric for ``doctor``."""

from collections.abc import Iterable, Iterator

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.logger import Logger

from twistedkv.app.pki.files.options import tls_for_clients, tls_for_peers
from twistedkv.config.addresses import is_local
from twistedkv.config.options import Config
from twistedkv.config.urls import MemberURL
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.server.metrics.primitives import single
from twistedkv.state.auth.store import AuthStore

_log = Logger()


class PortExposure(Collector):
    """Warns if anybody on the network can change data.

    Args:
        config: the options, with all certificate files set.
    """

    def __init__(self, config: Config, auth: AuthStore) -> None:
        self._auth = auth
        self._enable_v2 = config.enable_v2
        with_keys = config.listen_client_urls + config.listen_client_http_urls  # The metrics URLs serve no keys.
        self._client_urls = _exposed(with_keys, tls_for_clients(config))
        self._peer_urls = _exposed(config.listen_peer_urls, tls_for_peers(config))
        self._had_users: bool | None = None

    def start(self) -> None:
        """Warn now, and whenever authentication is enabled or disabled. The member must have caught up with the log."""
        # The other URLs already cause the warning about plaintext.
        if secure := [url for url in self._peer_urls if url.secure]:
            _log.warn(
                "anyone who can reach {urls} can act as a member, without a certificate; set --peer-trusted-ca-file",
                urls=", ".join(map(str, secure)),
            )
        if self._client_urls:
            self._auth.on_changed.append(self._check_clients)
            self._check_clients()

    def collect(self) -> Iterator[Metric]:
        """Whether the client URLs and the peer URLs are exposed, and whether authentication covers the v2 API."""
        text = "1 if other machines can connect to this port without a certificate."
        metric = Metric("twistedkv_port_exposed", text, "gauge")
        for port, urls in (("client", self._client_urls), ("peer", self._peer_urls)):
            metric.add_sample(metric.name, {"port": port}, bool(urls))
        yield metric
        text = "1 if the v2 API serves only root while authentication is enabled; 0 if --enable-v2 is set."
        yield single("twistedkv_v2_requires_root", "gauge", text, self._enable_v2 is None)

    def _check_clients(self) -> None:
        if self._auth.enabled == self._had_users:
            return
        self._had_users = self._auth.enabled
        urls = ", ".join(map(str, self._client_urls))
        if not self._auth.enabled:
            _log.warn(
                "anyone who can reach {urls} can read and change all keys, without a certificate or a user; use "
                "https:// with --trusted-ca-file, or run `tkv auth enable`",
                urls=urls,
            )
        elif self._enable_v2:
            _log.warn(
                "anyone who can reach {urls} can use the v2 API, which ignores the users of `tkv auth enable`; unless "
                "you have given it users of its own, remove --enable-v2=true",
                urls=urls,
            )


def _exposed(urls: Iterable[MemberURL], tls: TLSConfig) -> list[MemberURL]:
    return [url for url in urls if not is_local(url) and not (url.secure and tls.requires_client_certificate)]

"""When certificates expire: a metric, and a daily warning in the last 30 days.

A platform replaces the CAs of workloads, some of them daily. So their limit depends on their lifetime.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from cryptography import x509
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.contexts import CertificateError
from twistedkv.protocols.tls.issuers import domains_of
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.scheduling.periodic import PeriodicTask

DAY_S: Final = 86_400.0
WARNED_DAYS: Final = 30

_MAX_CLIENTS: Final = 20
_SHORT_LIFE_S: Final = 2 * WARNED_DAYS * DAY_S
# A workloads' CA is overdue in this last part of its lifetime. cert-manager renews when a third is left. SPIRE
# publishes the next CA when half is left, or 30 days if that is less, and begins to use it when a sixth is left.
_OVERDUE_SHARE: Final = 1 / 4
_MAX_OVERDUE_S: Final = 28 * DAY_S

_log = Logger()


@dataclass(frozen=True, slots=True)
class _NewestCA:
    """The workloads' CA of a trust domain that expires last. Platforms leave older ones in the file."""

    end_s: float
    life_s: float

    @property
    def due_s(self) -> float:
        """When its successor should be in the file."""
        return self.end_s - min(self.life_s * _OVERDUE_SHARE, _MAX_OVERDUE_S)


class CertificateDates(PeriodicTask, Collector):
    """Reports when certificates expire: in a metric, and once a day in the log if it is soon.

    Args:
        files: each may have several certificates; the first one that expires counts.
        wall_s: returns the time of day.
        contexts: TLS contexts that have loaded some of the files. A changed file counts once they use it.
        connected_clients: returns the certificates of the open connections, in DER.
        client_tls: the one of ``contexts`` that has the workloads' CAs.
    """

    def __init__(
        self,
        files: Iterable[str],
        clock: IReactorTime,
        wall_s: Callable[[], float],
        contexts: Iterable[ServerContext | ClientContext] = (),
        connected_clients: Callable[[], Iterable[bytes]] = tuple,
        client_tls: ServerContext | None = None,
    ) -> None:
        super().__init__(clock, DAY_S)
        self._files = sorted(set(files) - {""})
        self._wall_s = wall_s
        self._contexts = tuple(contexts)
        self._connected_clients = connected_clients
        self._client_tls = client_tls
        self._workload_file = client_tls.config.workload_ca_file if client_tls else ""

    def startService(self) -> None:
        """Check the certificates now, and then once a day."""
        super().startService()
        self.check_now()

    def collect(self) -> Iterator[Metric]:
        """Return the metrics."""
        family = GaugeMetricFamily(
            "twistedkv_certificate_expiration_timestamp_seconds",
            "The earliest expiry time of the certificates in a file, in seconds since 1970. In --workload-ca-file, "
            "only the newest CA of each trust domain counts. If that lasts less than 60 days, it counts only while it "
            "is overdue.",
            labels=["file"],
        )
        in_use = self._in_use()
        for file in self._files:
            with suppress(OSError, ValueError):  # The daily check logs the error.
                family.add_metric([file], _end_s(file, in_use))
        # Alerts compare this metric with a number of days, which a short-lived CA would always be below.
        newest, now_s = self._newest_workload_cas(), self._wall_s()
        if ends_s := [ca.end_s for ca in newest.values() if ca.life_s >= _SHORT_LIFE_S or ca.due_s <= now_s]:
            family.add_metric([self._workload_file], min(ends_s))
        yield family
        if self._client_tls is not None:
            yield from self._workload_metrics(self._client_tls.has_usable_workload_file, newest)
        family = GaugeMetricFamily(
            "twistedkv_client_certificate_expiration_timestamp_seconds",
            "The expiry time of a connected client's certificate, in seconds since 1970. Only for the first 20 "
            "names that expire within 30 days.",
            labels=["client"],
        )
        for name, end_s in self._expiring_clients().items():
            family.add_metric([name], end_s)
        yield family

    def check(self) -> None:
        """Log the certificates that have expired, or will expire soon."""
        in_use = self._in_use()
        for file in self._files:
            try:
                days = (_end_s(file, in_use) - self._wall_s()) / DAY_S
            except (OSError, ValueError) as error:
                _log.warn("cannot read the certificate {file}: {error}", file=file, error=error)
                continue
            if days < 0:
                _log.error("the certificate {file} has expired; check this machine's clock, or renew it", file=file)
            elif days < WARNED_DAYS:
                _log.warn("the certificate {file} expires in {days} days", file=file, days=int(days))

    def _workload_metrics(self, is_usable: bool, newest: Mapping[str, _NewestCA]) -> Iterator[Metric]:
        text = "1 if --workload-ca-file is usable and has a CA, otherwise 0. Without that option, the label is empty."
        usable = GaugeMetricFamily("twistedkv_workload_ca_file_usable", text, labels=["file"])
        usable.add_metric([self._workload_file], is_usable)
        text = "The expiry time of a trust domain's newest CA in --workload-ca-file, in seconds since 1970."
        ends = GaugeMetricFamily("twistedkv_workload_ca_expiration_timestamp_seconds", text, labels=["trust_domain"])
        text = "When a trust domain's newest CA in --workload-ca-file becomes overdue, in seconds since 1970."
        dues = GaugeMetricFamily("twistedkv_workload_ca_overdue_timestamp_seconds", text, labels=["trust_domain"])
        for domain, ca in newest.items():
            ends.add_metric([domain], ca.end_s)
            dues.add_metric([domain], ca.due_s)
        yield from (usable, ends, dues)

    def _newest_workload_cas(self) -> dict[str, _NewestCA]:
        """The newest CAs in use, by trust domain; "" stands for the CAs that name none."""
        authorities = self._client_tls.workload_cas if self._client_tls else []
        return {
            domain: _NewestCA(
                ca.not_valid_after_utc.timestamp(), (ca.not_valid_after_utc - ca.not_valid_before_utc).total_seconds()
            )
            for ca in sorted(authorities, key=lambda ca: ca.not_valid_after_utc)
            for domain in domains_of(ca) or [""]
        }

    def _expiring_clients(self) -> dict[str, float]:
        """The earliest expiry times of the connected clients that expire soon, by name."""
        limit_s = self._wall_s() + WARNED_DAYS * DAY_S
        found: dict[str, float] = {}
        for end_s, name in sorted(filter(None, map(_end_and_name, self._connected_clients()))):
            if end_s < limit_s and len(found) < _MAX_CLIENTS:
                found.setdefault(name, end_s)
        return found

    def _in_use(self) -> dict[str, bytes]:
        """The content of the files that a TLS context has loaded."""
        found: dict[str, bytes] = {}
        for context in self._contexts:
            with suppress(CertificateError):  # Nothing could be loaded yet.
                found.update(context.certificates())
        return found


@lru_cache(maxsize=16_384)
def _end_and_name(certificate: bytes) -> tuple[float, str] | None:
    """A certificate's expiry and name; None if it is missing, or short-lived by design, such as an invitation."""
    try:
        parsed = x509.load_der_x509_certificate(certificate)
        end_s = parsed.not_valid_after_utc.timestamp()
        is_short_lived = end_s - parsed.not_valid_before_utc.timestamp() < _SHORT_LIFE_S
        return None if is_short_lived else (end_s, common_name(parsed) or parsed.subject.rfc4514_string())
    except ValueError:
        return None


def _end_s(file: str, in_use: Mapping[str, bytes]) -> float:
    content = in_use.get(file) or Path(file).read_bytes()
    return min(certificate.not_valid_after_utc.timestamp() for certificate in x509.load_pem_x509_certificates(content))

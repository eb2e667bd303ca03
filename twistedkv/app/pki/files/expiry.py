"""When certificates expire: a metric, and a daily warning in the last 30 days."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.protocols.tls.contexts import CertificateError
from twistedkv.protocols.tls.layer import ClientContext, ServerContext
from twistedkv.waiting.periodic import PeriodicTask

DAY_S: Final = 86_400.0
WARNED_DAYS: Final = 30

_log = Logger()


class CertificateDates(PeriodicTask, Collector):
    """Reports when certificates expire: in a metric, and once a day in the log if it is soon.

    Args:
        files: each may have several certificates; the first one that expires counts.
        wall_s: returns the time of day.
        contexts: TLS contexts that have loaded some of the files. A changed file counts once they use it.
    """

    def __init__(
        self,
        files: Iterable[str],
        clock: IReactorTime,
        wall_s: Callable[[], float],
        contexts: Iterable[ServerContext | ClientContext] = (),
    ) -> None:
        super().__init__(clock, DAY_S)
        self._files = sorted(set(files) - {""})
        self._wall_s = wall_s
        self._contexts = tuple(contexts)

    def startService(self) -> None:
        """Check the certificates now, and then once a day."""
        super().startService()
        self.check_now()

    def collect(self) -> Iterator[Metric]:
        """Return the metric."""
        family = GaugeMetricFamily(
            "twistedkv_certificate_expiration_timestamp_seconds",
            "The earliest expiry time of the certificates in a file, in seconds since 1970.",
            labels=["file"],
        )
        in_use = self._in_use()
        for file in self._files:
            with suppress(OSError, ValueError):  # the daily check logs it
                family.add_metric([file], _end_s(file, in_use))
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

    def _in_use(self) -> dict[str, bytes]:
        """The content of the files that a TLS context has loaded."""
        found: dict[str, bytes] = {}
        for context in self._contexts:
            with suppress(CertificateError):  # nothing could be loaded yet
                found.update(context.certificates())
        return found


def _end_s(file: str, in_use: Mapping[str, bytes]) -> float:
    content = in_use.get(file) or Path(file).read_bytes()
    return min(each.not_valid_after_utc.timestamp() for each in x509.load_pem_x509_certificates(content))

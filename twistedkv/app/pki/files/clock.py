"""Estimates how wrong a member's clock may be, for the dates of certificates.

A reading of the clock is *confirmed* once the clock has gone on from it for three days. A clock that is wrong for one
start or for a day never gets that far, and a member that really was off for years gets there three days after its
return. The confirmed reading is kept in a file beside the certificates, and two rules follow from it:

- A new certificate is valid both by the clock and by the confirmed reading, so it works whichever of them is right.
- What cannot be undone, such as forgetting a certificate or dropping a CA, happens by the confirmed reading: at
  most a week after it. The replacement of a CA begins at most a year after that.

In a member's first three days, a new certificate is valid since 2025, but a server's begins at most a year and a week
before it is issued. A wrong time is also confirmed if the clock is set further ahead from it, by up to MAX_STEP.

Other members are not asked, because there may be none, and because one bad time server misleads all of them.
"""

import json
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from twisted.logger import Logger

from twistedkv.app.pki.files.authority import trusted_authorities
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.directory import read_certificate
from twistedkv.app.pki.files.options import own_files, validity_days
from twistedkv.app.pki.files.signing import BACKDATE, CA_DAYS, date_of
from twistedkv.config.options import Config
from twistedkv.files.private import replace_file
from twistedkv.protocols.tls.issued import is_our_authority

CONFIRMED_AFTER: Final = timedelta(days=3)
# A larger step of the clock confirms nothing, because it may lead from one wrong time to another.
MAX_STEP: Final = timedelta(days=550)

# A correct clock is up to twice CONFIRMED_AFTER beyond the confirmed reading, so the clock is trusted that far.
_TOLERANCE: Final = BACKDATE

# These dates are all that is known at a first start, which has no earlier reading to compare the clock with.
_LONG_AGO: Final = datetime(2025, 1, 1, tzinfo=UTC)
_RELEASED: Final = datetime(2027, 1, 1, tzinfo=UTC)

_log = Logger()


@dataclass(frozen=True, slots=True)
class _History:
    """The earlier readings of a member's clock."""

    earliest: datetime  # The confirmed reading, or a lower one that came after it.
    latest: datetime  # The confirmed reading.
    candidate: datetime  # The next reading to be confirmed.
    is_confirmed: bool  # If this is False, `earliest` and `latest` are estimates.

    def after(self, now: datetime) -> _History:
        """The history with one more reading."""
        step = now - self.candidate
        if step < timedelta() or step > MAX_STEP:
            return replace(self, earliest=min(self.earliest, now), candidate=now)
        if step < CONFIRMED_AFTER:
            return self
        return _History(earliest=self.candidate, latest=self.candidate, candidate=now, is_confirmed=True)

    def clock_range(self, now: datetime) -> ClockRange:
        """The range in which the true time lies. ``now`` is the last reading."""
        earliest = self.earliest if self.is_confirmed else min(self.earliest, _LONG_AGO)
        is_believed = self.is_confirmed and now <= earliest + _TOLERANCE
        return ClockRange(
            now=now,
            earliest=now if is_believed else earliest,  # BACKDATE covers the difference.
            latest=max(now, self.latest),
            reached=min(now, self.earliest + _TOLERANCE),
        )

    def encoded(self) -> bytes:
        """The content of the file."""
        fields = {
            "earliest": self.earliest.timestamp(),
            "latest": self.latest.timestamp(),
            "candidate": self.candidate.timestamp(),
            "is_confirmed": self.is_confirmed,
        }
        return json.dumps(fields).encode()

    @classmethod
    def read(cls, file: Path) -> _History | None:
        """The history in a file; None if that is missing or corrupt."""
        try:
            fields = json.loads(file.read_bytes())
            return cls(
                earliest=date_of(fields["earliest"]),
                latest=date_of(fields["latest"]),
                candidate=date_of(fields["candidate"]),
                is_confirmed=fields["is_confirmed"] is True,
            )
        except OSError, ValueError, TypeError, KeyError, OverflowError:
            return None


def clock_range_at(config: Config, wall_s: float) -> ClockRange:
    """The range of the true time, if the clock of the member with these options shows ``wall_s``. Blocks briefly."""
    now = date_of(wall_s)
    history = _History.read(_file(config)) or _estimate(config, now)
    return history.after(now).clock_range(now)


def remember_reading(config: Config, wall_s: float) -> None:
    """Add a reading of the clock to the member's file. Call it each hour, and after each jump. Blocks briefly."""
    now = date_of(wall_s)
    file = _file(config)
    saved = _History.read(file)
    history = (saved or _estimate(config, now)).after(now)
    if history == saved:
        return
    try:
        replace_file(file, history.encoded())
    except OSError as error:  # The certificates may still be usable.
        _log.warn("cannot save {file}, without which the CA is not renewed: {error}", file=str(file), error=error)
        return
    if saved is not None and abs(now - saved.candidate) > _TOLERANCE:
        _log.info(
            "the clock has moved from {before:%Y-%m-%d} to {now:%Y-%m-%d}; new certificates allow for a wrong clock",
            before=saved.candidate,
            now=now,
        )


def _file(config: Config) -> Path:
    return config.own_certificates_directory.absolute() / "clock"


def _estimate(config: Config, now: datetime) -> _History:
    """A first history. The dates of the member's certificates, if it has any, stand for earlier readings."""
    files = own_files(config)
    earliest = now
    latest = max(now, _RELEASED)
    with suppress(OSError, ValueError):
        earliest = min(now, *map(_created, trusted_authorities(files.ca)))
    with suppress(OSError, ValueError):
        peer_issued = read_certificate(files.peer).not_valid_after_utc - timedelta(days=validity_days(config))
        latest = max(latest, peer_issued)
    return _History(earliest=earliest, latest=latest, candidate=now, is_confirmed=False)


def _created(authority: x509.Certificate) -> datetime:
    if is_our_authority(authority):  # The validity of our CAs may begin long before their creation.
        return authority.not_valid_after_utc - timedelta(days=CA_DAYS)
    return authority.not_valid_before_utc

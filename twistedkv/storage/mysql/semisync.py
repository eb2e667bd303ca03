"""Finds out whether a replica has confirmed a commit, if the server has semi-synchronous replication.

The server reports success however the wait for a replica ends. MariaDB ends it at a ``KILL QUERY``, even at that of
another session that leads the group commit, and both servers end it when they shut down. The only trace is a counter
for the whole server, so it is read after each commit. If it has changed while the server claims to wait for replicas,
the commit counts as failed, although the counter may have changed for another program's commit. Commits also fail
from the server's timeout, by default 10 seconds, until a replica has caught up, because the server does not wait then.

Sources: ``commit_trx`` in MariaDB's ``sql/semisync_master.cc``, and ``commitTrx`` in MySQL's
``plugin/semisync/semisync_source.cc``.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import Any, Final

from twistedkv.storage.sql.log.replication import ReplicationMode, ReplicationReport

NOTICE_S: Final = 1.0  # How long it may go unnoticed that semi-synchronous replication was turned on.

# SHOW GLOBAL STATUS has the same values, but adds up the counters of all sessions first.
_STATUS: Final = "SHOW STATUS LIKE 'Rpl_semi_sync_%'"
_COUNTERS: Final = "SHOW STATUS LIKE 'Rpl_semi_sync_%_tx'"  # This takes half as long as _STATUS.
# The names have "source" since MySQL 8.0.26.
_NAME: Final = re.compile("(?P<prefix>rpl_semi_sync_(?:master|source))_(?P<rest>.*)")


@dataclass(frozen=True, slots=True)
class _Counters:
    """The numbers of commits on the whole server that have returned with and without a replica's confirmation."""

    confirmed: int = 0
    unconfirmed: int = 0

    @classmethod
    def of(cls, status: _Values) -> _Counters:
        return cls(int(status.get("yes_tx", 0)), int(status.get("no_tx", 0)))

    def are_all_confirmed_since(self, earlier: _Counters) -> bool:
        # FLUSH STATUS resets the counters, which could hide an increase.
        was_reset = self.confirmed < earlier.confirmed
        return self.unconfirmed == earlier.unconfirmed and not was_reset


class _Values(dict[str, str]):
    """The primary's variables in the answer to SHOW, by their names without :attr:`prefix`."""

    def __init__(self, rows: Iterable[tuple[Any, ...]]) -> None:
        self.prefix = "rpl_semi_sync_source"
        for name, value in rows:
            match = _NAME.fullmatch(name.lower())
            if match:
                self.prefix = match["prefix"]
                self[match["rest"]] = value


class SemiSync:
    """Checks the commits of one session. All calls block, and raise the driver's errors.

    Call :meth:`refresh` before the first commit.

    Args:
        session: a :class:`~twistedkv.storage.mysql.driver.MySQLSession`.
    """

    def __init__(self, session: Any, report: ReplicationReport) -> None:
        self._session = session
        self._report = report
        self._has_binlog = session.settings.get("log_bin") == "ON"
        self._replication = ReplicationMode.NOT_SET_UP
        self._counters = _Counters()
        self._read_s = -inf

    def refresh(self) -> None:
        """Read the server's state while this session has no unchecked commit."""
        if self._may_be_set_up():
            self._read()

    def check_commit(self) -> None:
        """Raise OperationalError if the server waits for replicas, but may not have done so for the last commit."""
        if not self._may_be_set_up():
            return
        before = self._counters
        if self._replication is ReplicationMode.SYNCHRONOUS:
            self._counters = _Counters.of(_Values(self._session.execute(_COUNTERS)))
            if self._counters.are_all_confirmed_since(before):
                return
        self._read()
        if self._replication is ReplicationMode.SYNCHRONOUS and not self._counters.are_all_confirmed_since(before):
            raise self._session.OperationalError(
                "a commit on the server has returned without a replica's confirmation, for example after KILL QUERY; "
                "check that a semi-synchronous replica is running"
            )

    def _may_be_set_up(self) -> bool:
        was_set_up = self._replication is not ReplicationMode.NOT_SET_UP
        return self._has_binlog and (was_set_up or monotonic() >= self._read_s + NOTICE_S)

    def _read(self) -> None:
        self._read_s = monotonic()
        status = _Values(self._session.execute(_STATUS))
        self._counters = _Counters.of(status)
        self._replication, reason = self._interpret(status)
        self._report.note(self._replication, reason)

    def _interpret(self, status: _Values) -> tuple[ReplicationMode, str]:
        """Whether commits wait, and if not, why. Raises OperationalError unless the operator has chosen that."""
        is_on, prefix = status.get("status") == "ON", status.prefix
        if is_on and status["clients"] != "0":
            return ReplicationMode.SYNCHRONOUS, ""
        is_enabled = bool(status) and self._variable(f"{prefix}_enabled")
        if not is_enabled:
            return (
                ReplicationMode.NOT_SET_UP,
                f"{prefix}_enabled is off; turn it on, also in the server's configuration",
            )
        # MariaDB's status stays on if this variable keeps it from waiting.
        waits_alone = f"{prefix}_wait_no_{'slave' if prefix.endswith('master') else 'replica'}"
        if not self._variable(waits_alone):
            return ReplicationMode.SUSPENDED, f"replicas are missing or behind; start them, or turn on {waits_alone}"
        if is_on:
            return ReplicationMode.SYNCHRONOUS, ""
        raise self._session.OperationalError(
            "no semi-synchronous replica has answered in time, so a failover could lose writes; start one, or turn off "
            f"{prefix}_enabled"
        )

    def _variable(self, name: str) -> bool:
        ((value,),) = self._session.execute(f"SELECT @@{name}")
        return bool(value)

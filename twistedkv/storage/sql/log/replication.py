"""Tells the operator when a database server stops waiting for its replicas, and when it waits for them again."""

from enum import Enum, auto

from twisted.logger import Logger

_log = Logger()


class ReplicationMode(Enum):
    """Whether a commit waits until a replica has it."""

    NOT_SET_UP = auto()
    SYNCHRONOUS = auto()
    SUSPENDED = auto()  # Replication is set up, but the server's settings let commits return without a replica.


class ReplicationReport:
    """Logs each change of a database's :class:`ReplicationMode`, also from one session to the next."""

    def __init__(self, database: str) -> None:
        self._database = database
        self._last = ReplicationMode.NOT_SET_UP

    def note(self, replication: ReplicationMode, reason: str) -> None:
        """Note the current mode, and log it if it has changed.

        If commits do not wait, ``reason`` says why, and what to do. Otherwise it is unused.
        """
        last, self._last = self._last, replication
        if replication is last:
            return
        if replication is ReplicationMode.SYNCHRONOUS:
            _log.info("{database}: writes are now acknowledged only when a replica has them", database=self._database)
        else:
            _log.warn(
                "{database}: writes are now acknowledged without waiting for a replica, so a failover can lose them: "
                "{reason}",
                database=self._database,
                reason=reason,
            )

"""Locks a database in a Galera cluster, where a named lock holds on only one node, by a row with a heartbeat.

The owner increments a counter in the row. Another process takes the row if the counter has not changed for a while by
its own clock, so the clocks need not agree. Of two changes of the row on different nodes, Galera commits only one. An
owner that was merely slow cannot write afterwards, because of the mark of :mod:`twistedkv.storage.sql.commits`.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from threading import Event, Thread
from time import monotonic
from uuid import uuid4

from sqlalchemy import Connection
from twisted.logger import Logger

from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.storage.backend import BackendError
from twistedkv.storage.mysql.advice import number_of
from twistedkv.storage.mysql.driver import CONNECT_S, Error, MySQLSession

BEAT_S = 1.0
SILENCE_S = 15.0  # This is longer than a cluster pauses when it has lost a node.
_CONFLICT, _NO_TABLE = 1213, 1146
_CREATE = (
    "CREATE TABLE IF NOT EXISTS member_owner"
    " (id INT PRIMARY KEY, process VARCHAR(32) NOT NULL, beat BIGINT NOT NULL) ENGINE = InnoDB"
)
_CHANGE = "UPDATE member_owner SET process = %s, beat = beat + 1 WHERE id = 1 AND process = %s"

_log = Logger()


class OwnerLock:
    """One process's lock on a Galera database, held by a heartbeat in the owner row.

    Args:
        connect: opens a session for the heartbeat, which must go on during a long transaction of the member.
    """

    def __init__(self, connect: Callable[[], MySQLSession]) -> None:
        self._connect = connect
        self._process = uuid4().hex
        self._seen: object = None  # The row of another owner.
        self._seen_since_s = 0.0  # When that row last changed.
        self._released = Event()
        self._heart = Thread(target=self._beat, name="heartbeat", daemon=True)

    def claim(self, session: MySQLSession) -> bool:
        """Try once to get the row, or to keep it. Returns whether this process has it."""
        try:
            is_mine = self._claim(session)
        except Error as error:
            if number_of(error) == _NO_TABLE:
                # The table is created only when it is missing, because that pauses the whole cluster.
                session.execute(_CREATE)
                return self.claim(session)
            if number_of(error) != _CONFLICT:
                raise
            return False
        if is_mine and self._heart.ident is None:
            self._heart.start()
        return is_mine

    def is_kept(self, connection: Connection) -> bool:
        """Whether this process still has the row. Unlike a lock, it can be lost while the session goes on."""
        return connection.exec_driver_sql("SELECT process FROM member_owner WHERE id = 1").scalar() == self._process

    def release(self) -> None:
        """Stop the heartbeat and free the row, if the cluster answers soon."""
        self._released.set()
        if self._heart.is_alive():
            self._heart.join(CONNECT_S)

    def _claim(self, session: MySQLSession) -> bool:
        rows = session.execute("SELECT process, beat FROM member_owner WHERE id = 1")
        if not rows:
            session.execute("INSERT IGNORE INTO member_owner VALUES (1, %s, 0)", self._process)
            return self._claim(session)
        ((process, beat),) = rows
        if process == self._process:
            return True
        if rows != self._seen:
            self._seen = rows
            self._seen_since_s = monotonic()
        if process and monotonic() - self._seen_since_s < SILENCE_S:
            return False
        session.execute(f"{_CHANGE} AND beat = %s", self._process, process, beat)
        return bool(session.affected_rows())

    def _beat(self) -> None:
        last = RepeatedError()
        while True:
            try:
                self._beat_in_one_session()
            except Exception as error:  # Without a heartbeat, another process would take the row.
                if last.is_new(error):
                    _log.failure("unexpected error in the heartbeat, will retry")
            if self._released.wait(BEAT_S / 4):
                return

    def _beat_in_one_session(self) -> None:
        with suppress(Error, BackendError), closing(self._connect()) as session:
            session.limit_answers(CONNECT_S)
            while not self._released.wait(BEAT_S):
                session.execute(_CHANGE, self._process, self._process)
            session.execute(_CHANGE, "", self._process)

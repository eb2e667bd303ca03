"""Chooses among the servers of one URL, and notices when two of them accept writes.

A lock holds on one server only. So before each connection that may write, and regularly afterwards, all servers are
asked for their role and for what they have of the member's database. :class:`PrimarySelector` has the rules:

- A process that does not serve the member yet needs exactly one primary, and no other server may be ahead of it.
- A process that serves the member stays on its server and warns, unless another process has used the other primary.
- A command that only reads may use any server, but not beside two primaries, of which it could get the outdated one.

A server that does not answer is skipped, or there could be no failover. Its state remains unknown.

With two primaries, a new process does not pick the longer WAL, because both copies may have acknowledged writes.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf
from queue import Empty, SimpleQueue
from threading import Event, Lock, Thread
from time import monotonic
from typing import Final, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from twisted.logger import Logger

from twistedkv.storage.backend import BackendError, DatabaseUnavailableError

WATCH_S: Final = 5.0  # The time between two rounds of probes while a process is connected.
ANSWER_S: Final = 3.0  # Once a writable server has answered, the other servers have this long to answer.
SILENT_ANSWER_S: Final = 0.2  # The same limit for servers that did not answer in time when they were last probed.
SERVER_LIST_S: Final = 60.0  # The regular probes resolve names and run the password command only this often.
_INTERRUPT_S: Final = 0.1  # The time between two checks of whether the member is stopping.

_ONE_PRIMARY: Final = "stop the server that is outdated, make it read-only, or remove it from --storage"

# The addresses that did not answer their last probe. The whole process shares them, because a start needs several
# connections, and each would wait for a lost machine again.
_silent: Final[set[str]] = set()

_log = Logger()


class ServerRole(Enum):
    """Whether a database server accepts writes, and whether it replicates another."""

    PRIMARY = auto()
    WRITABLE_REPLICA = auto()  # The server accepts writes, and also applies those of another server.
    READ_ONLY = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerStatus:
    """The state of the member's database on the server at one address of the URL."""

    address: str
    # The server's identity, which is equal for all names of one server until it restarts. Within one round of probes,
    # it is also equal for all nodes of one cluster.
    server: str
    role: ServerRole
    is_in_use: bool  # Whether a process has locked the database.
    writer: bytes | None  # The process that has last written the state, or None if that could not be read.
    wal_rows: int | None  # The number of the WAL's last row. It is 0 without a WAL, and None if it could not be read.
    # Whether the server is a node of a cluster, where sessions on different nodes have the same data.
    is_cluster: bool = False

    def __str__(self) -> str:
        facts = [f"log up to row {self.wal_rows}"] if self.wal_rows else []
        if self.is_in_use:
            facts.append("in use")
        if self.role is ServerRole.WRITABLE_REPLICA:
            facts.append("a replica")
        return f"{self.address} ({', '.join(facts)})" if facts else self.address

    def is_behind(self, other: ServerStatus) -> bool:
        """Whether ``other`` is known to have a longer WAL."""
        return self.wal_rows is not None and other.wal_rows is not None and self.wal_rows < other.wal_rows


class ServerList(Protocol):
    """The servers of a URL, with the means to log in."""

    @property
    def addresses(self) -> Sequence[str]:
        """The servers' names for messages, in the order of the URL."""

    def probe(self, address: str) -> ServerStatus:
        """Ask one server in a session of its own, within a time limit. Raises the driver's errors."""

    def failure(self, answers: Mapping[str, ServerStatus | Exception]) -> Exception:
        """The error to raise because no server accepts writes."""


class AbortableSession(Protocol):
    """A driver's connection that can be aborted."""

    @property
    def closed(self) -> bool:
        """Whether the session has ended."""

    def abort(self) -> None:
        """Make the current call and all later ones fail."""


class _SessionLocation(NamedTuple):
    """The address and the server of a session."""

    address: str
    server: str | None  # See ServerStatus. It is None if the selector has not chosen this address.

    def is_at(self, status: ServerStatus | None) -> bool:
        return status is not None and (self.address == status.address or self.server == status.server)


class PrimarySelection(NamedTuple):
    """The result of a round of probes in which at least one server accepts writes."""

    chosen: ServerStatus | None  # This is None if no server may be used.
    problem: str = ""  # The problem and its remedy. It is only a warning if a server was chosen nevertheless.


class PrimarySelector:
    """The rules by which one process chooses a server, and what it remembers for them. Does no I/O.

    Attributes:
        last: the server that this process has chosen last.
        is_serving: this process has locked the database. It notices what a server lacks of its own writes, and writes
            that again or stops; see :mod:`twistedkv.storage.sql.commits` and :mod:`twistedkv.storage.sql.log.table`.
    """

    def __init__(self) -> None:
        self.last: ServerStatus | None = None
        self.is_serving = False
        # The server that had the longest WAL when there were last several primaries.
        self._furthest: ServerStatus | None = None

    def judge(self, statuses: Sequence[ServerStatus]) -> PrimarySelection:
        """Choose among the servers that have answered, of which at least one accepts writes."""
        writable = self._writable_servers(statuses)
        if len(writable) > 1:
            return self._among_several(writable)
        (only,) = writable
        problem = self._why_outdated(only, [status for status in statuses if status.server != only.server])
        return PrimarySelection(None, problem) if problem else PrimarySelection(only)

    def why_not_read(self, statuses: Sequence[ServerStatus]) -> str:
        """The reason to refuse a read-only session, or empty.

        Outside a serving member, it is refused if several servers accept writes, because one of them may be outdated.
        """
        writable = self._writable_servers(statuses)
        if self.is_serving or len(writable) < 2 or not any(status.role is ServerRole.PRIMARY for status in writable):
            return ""
        return f"{_several(writable)}; one of them may be outdated, so name only the server that you want to read"

    def remember(self, statuses: Sequence[ServerStatus], selection: PrimarySelection) -> None:
        """Note a selection on which the process acts."""
        writable = self._writable_servers(statuses)
        if len(writable) > 1:
            self._furthest = max(writable, key=lambda status: status.wal_rows or 0)
        chosen = selection.chosen
        if chosen is None:
            return
        if len(writable) == 1 and self._furthest is not None and not chosen.is_behind(self._furthest):
            self._furthest = None
        if chosen.writer is None and self.last is not None:
            chosen = replace(chosen, writer=self.last.writer)
        self.last = chosen

    def is_used_by_another(self, status: ServerStatus) -> bool:
        """Whether a process has locked this server's database that is not the last writer on the chosen server."""
        last = self.last
        if last is None or status.server == last.server or status.role is ServerRole.READ_ONLY:
            return False
        return status.is_in_use and status.writer not in (None, last.writer)

    def _writable_servers(self, statuses: Sequence[ServerStatus]) -> list[ServerStatus]:
        """One status for each server or cluster that accepts writes, if possible at the address that was used last."""
        servers: dict[str, ServerStatus] = {}
        for status in sorted(statuses, key=lambda status: not self._is_last(status)):
            if status.role is not ServerRole.READ_ONLY:
                servers.setdefault(status.server, status)
        return list(servers.values())

    def _is_last(self, status: ServerStatus) -> bool:
        return self.last is not None and status.address == self.last.address

    def _among_several(self, writable: Sequence[ServerStatus]) -> PrimarySelection:
        several = _several(writable)
        own = self._own_among(writable)
        if own is None:
            return PrimarySelection(None, f"{several}; a second process could serve this member, so {_ONE_PRIMARY}")
        others = [status for status in writable if status is not own]
        for other in others:
            if self._has_rival(other, own):
                rival = f"another process has used {other.address}, so this one does not write"
                return PrimarySelection(None, f"{several}; {rival}; {_ONE_PRIMARY}")
        primaries = [status for status in writable if status.role is ServerRole.PRIMARY]
        # One primary among writable replicas is left after a switchover that has not set read_only.
        chosen = primaries[0] if len(primaries) == 1 else own
        return PrimarySelection(
            chosen,
            f"{several}; this process uses {chosen.address}, but none can start or take over until you stop the "
            "others, make them read-only, or remove them from --storage",
        )

    def _own_among(self, writable: Sequence[ServerStatus]) -> ServerStatus | None:
        """The server that has all writes of this process; None if it does not serve the member, or there is none."""
        if not self.is_serving or self.last is None:
            return None
        if self._is_last(writable[0]):
            return writable[0]
        # The node that this process used is gone. Other nodes of that cluster have its writes, and a separate cluster
        # has the writes of another process.
        nodes = [status for status in writable if status.is_cluster and status.writer == self.last.writer]
        return nodes[0] if len(nodes) == 1 else None

    def _has_rival(self, other: ServerStatus, own: ServerStatus) -> bool:
        """Whether another process serves the member from ``other``, or has written there what ``own`` cannot have."""
        assert self.last is not None
        if other.writer is None or other.writer == (own.writer or self.last.writer):
            return False  # A lock there belongs to a lost session of this process.
        if other.is_in_use:
            return True
        return bool(other.wal_rows) and own.wal_rows is not None and not other.is_behind(own)

    def _why_outdated(self, only: ServerStatus, read_only: Sequence[ServerStatus]) -> str:
        """Why the only writable server must not be used; empty if it may."""
        if self.is_serving and self.last is not None and (self._is_last(only) or only.writer == self.last.writer):
            return ""
        further = [] if self._furthest is None else [self._furthest]
        # While the writable server is in use, a replica that answers later seems to be ahead.
        if not self.is_serving and not only.is_in_use:
            for other in read_only:
                if other.is_in_use:
                    return f"a process still uses {other.address}, which has become read-only; wait, or stop it"
            further += read_only
        for other in further:
            if only.is_behind(other):
                return (
                    f"the writable server {only} lacks writes that {other} has; make {other.address} the primary, or "
                    "to give up those writes, remove it from --storage and restart this process"
                )
        return ""


class PrimaryMonitor:
    """Applies a :class:`PrimarySelector` to the sessions of one process. May be used on several threads.

    Args:
        database: the name for messages.
        interrupted: ends all waiting.

    Attributes:
        are_several: whether the last round of probes has found several servers that accept writes.
    """

    def __init__(self, database: str, interrupted: Event) -> None:
        self.are_several = False
        self._has_warned = False
        self._database = database
        self._interrupted = interrupted
        self._lock = Lock()
        self._selector = PrimarySelector()
        self._sessions: WeakKeyDictionary[AbortableSession, _SessionLocation] = WeakKeyDictionary()
        self._watcher: Thread | None = None
        self._watch_at_s = -inf
        self._servers: ServerList | None = None  # The servers that the background thread probes.
        self._servers_until_s = -inf

    def choose(self, servers: ServerList) -> str:
        """The address to connect to. Ends the sessions of this process on other servers. Blocks.

        Raises:
            DatabaseUnavailableError: a write could be lost, or a second process could be active.
            Exception: the error from ``servers.failure``, if no server accepts writes.
        """
        answers = self._probe_and_confirm(servers)
        selection = self._act_on(_statuses(answers))
        if selection is None:
            raise servers.failure(answers)
        if selection.chosen is None:
            raise DatabaseUnavailableError(f"{self._database}: {selection.problem}")
        return selection.chosen.address

    def allow_reading(self, servers: ServerList) -> None:
        """Check the servers before a connection that only reads. Blocks.

        Raises:
            DatabaseUnavailableError: it could get an outdated primary.
        """
        statuses = _statuses(self._probe_and_confirm(servers))
        with self._lock:
            problem = self._selector.why_not_read(statuses)
        if problem:
            raise DatabaseUnavailableError(f"{self._database}: {problem}")

    def add(self, session: AbortableSession, address: str) -> None:
        """Note a new session that may write."""
        with self._lock:
            last = self._selector.last
            server = last.server if last is not None and last.address == address else None
            self._sessions[session] = _SessionLocation(address, server)

    def begin_serving(self) -> None:
        """Note that this process has locked the database on the server that it has chosen last."""
        self._selector.is_serving = True
        self._watch_at_s = -inf  # The last round of probes may be as old as the wait for the lock.

    def leave(self, reason: str, except_at: ServerStatus | None = None) -> None:
        """End the sessions that may write, so that the state and the WAL both choose a server again."""
        with self._lock:
            sessions = [session for session, location in self._sessions.items() if not location.is_at(except_at)]
            for session in sessions:
                del self._sessions[session]
        sessions = [session for session in sessions if not session.closed]
        if sessions:
            _log.warn("{database}: disconnecting, because {reason}", database=self._database, reason=reason)
        for session in sessions:
            session.abort()

    def watch(self, find_servers: Callable[[], ServerList]) -> None:
        """Probe the servers in the background if that is due, and end the sessions if their server must not be used."""
        if monotonic() < self._watch_at_s or (self._watcher is not None and self._watcher.is_alive()):
            return
        self._watch_at_s = monotonic() + WATCH_S
        self._watcher = Thread(target=self._watch, args=(find_servers,), name="primaries", daemon=True)
        self._watcher.start()

    def _watch(self, find_servers: Callable[[], ServerList]) -> None:
        last = self._selector.last
        try:
            if self._servers is None or monotonic() >= self._servers_until_s:
                self._servers = find_servers()
                self._servers_until_s = monotonic() + SERVER_LIST_S
            answers = self._probe_and_confirm(self._servers)
        except BackendError:
            return  # The member is stopping, or the password command has failed, which the next connection reports.
        if last is None or last is not self._selector.last:
            return  # A new connection has probed the servers since.
        statuses = _statuses(answers)
        if not isinstance(answers.get(last.address), ServerStatus):
            # The server may only refuse new sessions. If it is gone, the sessions notice that themselves.
            if self._selector.is_serving and any(self._selector.is_used_by_another(status) for status in statuses):
                self.leave(f"{last.address} does not answer, and another process uses another server")
            return
        if self._act_on(statuses) is None:
            self.leave(f"{last.address} has become read-only")

    def _act_on(self, statuses: Sequence[ServerStatus]) -> PrimarySelection | None:
        """Judge, warn, and end the sessions that are on a wrong server. Returns None if no server accepts writes."""
        if not _has_writable(statuses):
            return None
        with self._lock:
            selection = self._selector.judge(statuses)
            self._selector.remember(statuses, selection)
            self.are_several = (
                len({status.server for status in statuses if status.role is not ServerRole.READ_ONLY}) > 1
            )
            had_warning = self._has_warned
            if selection.chosen is not None:
                self._has_warned = bool(selection.problem)
        if selection.chosen is None:
            self.leave(selection.problem)
            return selection
        if selection.problem and not had_warning:
            _log.warn("{database}: {problem}", database=self._database, problem=selection.problem)
        elif had_warning and not selection.problem:
            _log.info("{database}: only one writable server answers now", database=self._database)
        if not selection.chosen.is_cluster:
            self.leave(f"{selection.chosen.address} is the primary now", except_at=selection.chosen)
        return selection

    def _probe_and_confirm(self, servers: ServerList) -> dict[str, ServerStatus | Exception]:
        """Probe all servers, and do so again if there is a problem.

        Answers from before and after a switchover may suggest a problem that does not exist.
        """
        answers = self._probe_all(servers)
        statuses = _statuses(answers)
        with self._lock:
            has_problem = _has_writable(statuses) and bool(self._selector.judge(statuses).problem)
        return self._probe_all(servers) if has_problem else answers

    def _probe_all(self, servers: ServerList) -> dict[str, ServerStatus | Exception]:
        """Ask all servers at once. The answers are in the order of the URL; late ones are missing."""
        arrivals: SimpleQueue[tuple[str, ServerStatus | Exception]] = SimpleQueue()

        def ask(address: str) -> None:
            try:
                status = servers.probe(address)
            except Exception as error:
                arrivals.put((address, error))
            else:
                _silent.discard(address)
                arrivals.put((address, status))

        pending = set(servers.addresses)
        last = self._selector.last
        # The server in use always gets the full time, or one slow answer would move the member away from it.
        hurried = (pending & _silent) - {last.address if last else ""}
        for address in pending:
            Thread(target=ask, args=(address,), name="probe", daemon=True).start()
        answers: dict[str, ServerStatus | Exception] = {}
        found_s = inf  # When the first writable server answered.
        while pending and monotonic() < found_s + (SILENT_ANSWER_S if pending <= hurried else ANSWER_S):
            if self._interrupted.is_set():
                raise DatabaseUnavailableError(f"{self._database}: connection refused, because this member is stopping")
            with suppress(Empty):
                address, answer = arrivals.get(timeout=_INTERRUPT_S)
                pending.remove(address)
                answers[address] = answer
                if isinstance(answer, ServerStatus) and answer.role is not ServerRole.READ_ONLY:
                    found_s = min(found_s, monotonic())
        _silent.update(address for address in servers.addresses if not isinstance(answers.get(address), ServerStatus))
        return {address: answers[address] for address in servers.addresses if address in answers}


def _several(writable: Sequence[ServerStatus]) -> str:
    return f"several servers are writable: {' and '.join(map(str, writable))}"


def _statuses(answers: Mapping[str, ServerStatus | Exception]) -> list[ServerStatus]:
    return [answer for answer in answers.values() if isinstance(answer, ServerStatus)]


def _has_writable(statuses: Sequence[ServerStatus]) -> bool:
    return any(status.role is not ServerRole.READ_ONLY for status in statuses)

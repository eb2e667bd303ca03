"""The process's log: filtered by level, and rotated on SIGHUP if it is a file, as is the audit log.

Once another program has moved or truncated any log of the process, the signal only reopens the logs, until the restart.
logrotate may send it once for each file, and at any time, so no later signal can be told from a request to rotate.
"""

import json
import os
import re
import signal
import stat
import sys
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from threading import RLock
from types import FrameType
from typing import TYPE_CHECKING, Any, TextIO, cast

from twisted.internet.interfaces import IReactorFromThreads
from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LegacyLogObserverWrapper,
    LogEvent,
    Logger,
    LogLevelFilterPredicate,
    LogPublisher,
    PredicateResult,
    eventAsText,
    formatEvent,
    textFileLogObserver,
)
from zope.interface import provider

from twistedkv.app.process.logstream import LogStream
from twistedkv.app.process.systemd import JOURNAL, JournalObserver, is_journal, with_priority
from twistedkv.config.options import JSON, Config
from twistedkv.files.logs import AppendedFile, is_emptied

if TYPE_CHECKING:
    from twistedkv.app.member.auditfile import AuditLogService

_DAEMON_LOG = "twistd.log"  # twisted/scripts/_twistd_unix.py, UnixAppLogger
_PORT_MESSAGE = re.compile(r"twistedkv starting on |\((TCP|UNIX) Port .* Closed\)")  # twisted/internet/tcp.py, unix.py

_log = Logger()


class _LevelFilter(LogLevelFilterPredicate):
    """Skips messages below a level, and two kinds of Twisted's own messages.

    One says that it cannot save its list of plugins. That happens at each start if another user has installed the
    package, as in a container, and does no harm. The other names each port, for which the member logs a whole URL.
    """

    def __call__(self, event: LogEvent) -> Any:
        if str(event.get("format")).startswith("Unable to write to plugin cache"):
            return PredicateResult.no
        if _PORT_MESSAGE.match(str(event.get("log_text"))):
            return PredicateResult.no
        return super().__call__(event)


class ProcessLog:
    """The log of one process, with the level, format and rotation that ``config`` has.

    Args:
        write_to: ``stdout``, ``stderr``, ``systemd/journal``, paths of files, or functions that create an observer.
        otherwise: the path of another file, used if one cannot be written.
        journal: the socket of systemd's journal.
        owner: the user that the process is about to become, if any.
    """

    def __init__(
        self,
        config: Config,
        *write_to: str | Callable[[], ILogObserver],
        otherwise: Path | None = None,
        journal: str = JOURNAL,
        owner: int | None = None,
    ) -> None:
        self._config = config
        self.outputs = write_to  # Without any, twistd or twist writes the log.
        self._otherwise = otherwise
        self._journal = journal
        self._owner = -1 if owner is None else owner
        self._files: list[AppendedFile] = []
        self._audit_file: os.stat_result | None = None  # See note_audit_log().
        self._audit_rotations = 0  # The member counts these rotations as external, too.
        self._only_reopens = False
        self._streams: list[LogStream] = []
        self._previous: dict[int, Any] = {}  # The handlers from before watch(), by signal.
        self._writing = RLock()  # All threads log.

    def observer(self) -> ILogObserver:
        """Create the observer that twistd logs to.

        Raises:
            OSError: a file cannot be written, or there is no journal.
        """
        observers = [self._observe(output) if isinstance(output, str) else output() for output in self.outputs]
        level = _LevelFilter(defaultLogLevel=self._config.log_level)
        publish = LogPublisher(*observers)

        @provider(ILogObserver)
        def write(event: LogEvent) -> None:
            with self._writing:
                publish(event)

        return FilteringLogObserver(write, [level])

    def _observe(self, output: str) -> ILogObserver:
        if output == "systemd/journal":
            return JournalObserver(self._journal_text, self._observe("stderr"), self._journal)
        streams = {"default": sys.stderr, "stderr": sys.stderr, "stdout": sys.stdout}
        file = self._without_blocking(streams[output]) if output in streams else cast(TextIO, self.open(output))
        if output in streams and is_journal(streams[output]):
            return FileLogObserver(file, partial(with_priority, self._journal_text))
        if self._config.log_format == JSON:
            return FileLogObserver(file, json_line)
        return textFileLogObserver(file)

    def _journal_text(self, event: LogEvent) -> str:
        """Format an event without a timestamp in its text, because the journal records the time itself."""
        text = json_line(event) if self._config.log_format == JSON else eventAsText(event, includeTimestamp=False)
        return text.rstrip("\n")

    def _without_blocking(self, stream: TextIO) -> TextIO:
        try:
            descriptor = stream.fileno()
        # The program has replaced the stream by another object, or was started without it.
        except OSError, AttributeError:
            return stream
        if descriptor < 0:
            return stream
        self._streams.append(LogStream(descriptor, self._writing))
        return cast(TextIO, self._streams[-1])

    def open(self, path: str, *, restricts: bool = True) -> AppendedFile:
        """Open a file that :meth:`rotate` includes."""
        rotation = self._config.log_rotation_config_json[:3] if self._config.enable_log_rotation else None
        try:
            file = AppendedFile(path, rotation, restricts=restricts, owner=self._owner)
        except OSError:
            if self._otherwise is None:
                raise
            self._otherwise.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            file = AppendedFile(str(self._otherwise), rotation, restricts=restricts, owner=self._owner)
        self._files.append(file)
        return file

    def note_audit_log(self) -> None:
        """Remember the audit log's state, so that :meth:`rotate` can tell whether another program has rotated it."""
        with suppress(OSError):
            self._audit_file = os.stat(self._config.audit_log)

    def watch(self, reactor: IReactorFromThreads, audit_log: Callable[[], AuditLogService | None]) -> None:
        """Call :meth:`rotate` on SIGHUP, and on SIGUSR1 as twistd does. Earlier handlers are still called."""
        self.note_audit_log()
        if not self._files and self._config.audit_log in ("", "-"):
            return  # Without a file, SIGHUP means that the terminal was closed.

        def rotate(number: int, frame: FrameType | None) -> None:
            reactor.callFromThread(lambda: self.rotate(audit_log()))
            if callable(previous := self._previous.get(number)):
                previous(number, frame)

        self._previous = {number: signal.signal(number, rotate) for number in (signal.SIGHUP, signal.SIGUSR1)}

    def unwatch(self) -> None:
        """Restore the signal handlers from before :meth:`watch`, and give a slow reader a moment for the last lines."""
        for stream in self._streams:
            stream.drain()
        while self._previous:
            number, handler = self._previous.popitem()
            if handler is not None:  # None stands for a handler that was not installed from Python
                signal.signal(number, handler)

    def rotate(self, audit_log: AuditLogService | None = None) -> None:
        """Start new files, or only reopen them. ``audit_log`` is None while the member has not opened it."""
        with self._writing:
            for file in self._files:
                file.follow()
            if not self._only_reopens and self._has_external_rotation(audit_log):
                self._only_reopens = True
                _log.info("another program has rotated a log; from now on, a signal only reopens the logs")
            if not self._only_reopens:
                self._start_new_files()
        if audit_log is not None:
            audit_log.reopen()

    def _has_external_rotation(self, audit_log: AuditLogService | None) -> bool:
        if (noted := self._audit_file) is not None and stat.S_ISREG(noted.st_mode):
            try:
                found = os.stat(self._config.audit_log)
            except OSError:
                return True
            if not os.path.samestat(found, noted) or is_emptied(found, noted):
                return True
        # New lines hide a truncation from the check above, but the member has noticed it before it wrote them.
        if audit_log is not None and audit_log.external_rotations > self._audit_rotations:
            return True
        return any(file.external_rotations for file in self._files)

    def _start_new_files(self) -> None:
        for file in self._files:
            file.rotate()
        if os.path.isfile(path := self._config.audit_log):
            # This uses a second object, because a write that hangs holds the lock of the member's.
            with suppress(OSError), closing(AppendedFile(path, restricts=True)) as audit_file:
                audit_file.rotate()
            self._audit_rotations += 1
            self.note_audit_log()


def json_line(event: LogEvent) -> str:
    """An event with the keys that etcd's log has, for programs that read it. A traceback is in ``stacktrace``."""
    level = event["log_level"].name
    written = datetime.fromtimestamp(event["log_time"], UTC).isoformat(timespec="microseconds")
    line = {
        "level": "fatal" if level == "critical" else level,  # The other levels have the same names as in etcd.
        "ts": written.replace("+00:00", "Z"),
        "caller": event.get("log_namespace", ""),
        "msg": formatEvent(event),
    }
    if (failure := event.get("log_failure")) is not None:
        line["stacktrace"] = failure.getTraceback()
    # Scripts search for this error as etcd writes it, without spaces.
    if (error := event.get("etcd_error")) is not None:
        return json.dumps({**line, "error": error}, ensure_ascii=False, separators=(",", ":")) + "\n"
    # Keep the spaces. Bitnami's script deletes the data directory if it finds "level":"fatal", but that level also
    # covers a port in use, a database that is down, the data of a newer release, and errors that the member survives.
    return json.dumps(line, ensure_ascii=False) + "\n"


def log_of_twistd(options: Mapping[str, Any], config: Config) -> ProcessLog | None:
    """The log for twistd's options. None leaves it to twistd, if ``--logger`` names an observer.

    As usual with twistd, a daemon without ``--logfile`` logs to the working directory. If it cannot write there, for
    example as an ordinary user in ``/``, it logs to the data directory.
    """
    if options["logger"] is not None:
        return None
    if options["syslog"]:
        return ProcessLog(config, lambda: _syslog_observer(options["prefix"]))
    name = options["logfile"]
    if name == "-" or (not name and options["nodaemon"]):
        return ProcessLog(config, "stdout")
    if name:
        return ProcessLog(config, os.path.join(options["rundir"], name), owner=options.get("uid"))
    return ProcessLog(config, _DAEMON_LOG, otherwise=config.data_dir / _DAEMON_LOG, owner=options.get("uid"))


def log_of_twist(options: dict[str, Any], config: Config) -> ProcessLog:
    """The log under ``twist``, which writes it itself. The file of ``--log-file`` is replaced by one that rotates."""
    log, name = ProcessLog(config), getattr(options.get("logFile"), "name", None)
    if isinstance(name, str) and os.path.isfile(name):
        with options["logFile"]:
            options["logFile"] = log.open(name, restricts=False)
    return log


def log_of_command(config: Config) -> ProcessLog:
    """The log of the command ``twistedkv``."""
    return ProcessLog(config, *(config.log_outputs or ("stderr",)))


def _syslog_observer(prefix: str) -> ILogObserver:
    from twisted.python.syslog import SyslogObserver  # This import needs the syslog module, which some platforms lack.

    return LegacyLogObserverWrapper(cast(Any, SyslogObserver(prefix).emit))

"""A real PostgreSQL server for tests: the one in ``TWISTEDKV_TEST_POSTGRESQL``, or one started for this run.

It is started by the first test that needs it, listens only on a socket in a temporary directory, and is stopped when
the process exits.
"""

import atexit
import os
import pwd
import shutil
import signal
import socket
import subprocess
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile, mkdtemp
from uuid import uuid4

import psycopg
from sqlalchemy import URL, make_url
from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.supervised import is_running
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until

WAIT_S = 60
UNSAFE = "-c fsync=off -c full_page_writes=off -c shared_buffers=16MB"  # Most tests do not need durability.


def tools_directory() -> Path:
    """The directory with PostgreSQL's programs."""
    debian = min(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)  # which is not on the PATH
    return Path(shutil.which("initdb") or debian or require("initdb", package="postgresql")).resolve().parent


class Server:
    """A server that a test starts for itself, because it stops or kills it.

    Args:
        settings: options of the server.
    """

    def __init__(self, settings: str = UNSAFE) -> None:
        self._tools = tools_directory()
        self._settings = settings
        self._user = unprivileged()
        self.directory = Path(mkdtemp(prefix="twistedkv-postgresql-"))
        if self._user is not None:
            shutil.chown(self.directory, self._user)
        self.data, self._saved = self.directory / "data", self.directory / "saved"
        self.url = URL.create(
            "postgresql+psycopg", "twistedkv", database="postgres", query={"host": str(self.directory)}
        )
        _copy(_empty_data(self._tools, self._user), self.data)
        self.start()

    @property
    def storage(self) -> str:
        """Its URL for ``--storage``."""
        return self.url.set(drivername="postgresql").render_as_string(hide_password=False)

    def start(self) -> None:
        """Start it and wait until it accepts connections."""
        options = f"-c listen_addresses='' -k {self.directory} {self._settings}"
        self._control("-l", str(self.directory / "log"), "-o", options, "start")

    def stop(self) -> None:
        """Let it crash."""
        self._control("-m", "immediate", "stop")

    def kill(self) -> None:
        """Kill all its processes, as at the end of a container."""
        postmaster = int((self.data / "postmaster.pid").read_text().split()[0])
        os.kill(postmaster, signal.SIGSTOP)  # it starts no more processes, and the IDs of its children stay taken
        pids = [*map(int, Path(f"/proc/{postmaster}/task/{postmaster}/children").read_text().split()), postmaster]
        for pid in pids:
            with suppress(ProcessLookupError):  # it has just ended
                os.kill(pid, signal.SIGKILL)
        until("PostgreSQL has ended", lambda: not any(map(is_running, pids)))
        # Until somebody has waited for the killed process, its lock files seem to be in use.
        for lock in (self.data / "postmaster.pid", *self.directory.glob(".s.PGSQL.*.lock")):
            lock.unlink()

    def remove(self) -> None:
        """Stop it, if it runs, and delete everything."""
        with suppress(RuntimeError):
            self.stop()
        shutil.rmtree(self.directory)

    def kill_a_session(self) -> None:
        """Kill the process of another session, as the kernel does when memory is short.

        The server then ends all sessions, and recovers from its log. Returns when it accepts connections again.
        """
        with connect(self.url) as victim, connect(self.url) as other:
            os.kill(victim.info.backend_pid, signal.SIGKILL)
            with suppress(psycopg.OperationalError):  # until the server has noticed, it accepts connections
                other.execute("SELECT pg_sleep(60)")
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                connect(self.url).close()
                return
            except psycopg.OperationalError:  # it is recovering
                if time.monotonic() > deadline:
                    raise

    def end_locked_sessions(self) -> None:
        """End the sessions that have advisory locks, as the server does when their clients seem to be gone."""
        with connect(self.url) as connection:
            connection.execute("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'")

    def configure(self, file: str, line: str) -> None:
        """Write a line to the beginning of a file in its data directory; it takes effect at once, if possible."""
        path = self.data / file
        before = path.read_text() if path.exists() else ""
        path.write_text(f"{line}\n{before}")
        if self._user is not None:
            shutil.chown(path, self._user)
        with suppress(RuntimeError):  # it does not run
            self._control("reload")

    def save(self) -> None:
        """Keep a copy of everything that it has written to its disk; it is stopped meanwhile."""
        self.stop()
        shutil.rmtree(self._saved, ignore_errors=True)
        _copy(self.data, self._saved)
        self.start()

    def go_back(self) -> None:
        """Return to the copy, as after a failover to a standby that lagged behind."""
        self.stop()
        shutil.rmtree(self.data)
        _copy(self._saved, self.data)
        self.start()

    def _control(self, *arguments: str) -> None:
        _run(self._user, self._tools / "pg_ctl", "-w", "-D", self.data, *arguments)


@cache
def _empty_data(tools: Path, user: str | None) -> Path:
    """The data directory of a new server, which takes a second to create; copied for each server of this process."""
    directory = Path(mkdtemp(prefix="twistedkv-postgresql-"))
    atexit.register(shutil.rmtree, directory)
    if user is not None:
        shutil.chown(directory, user)
    data = directory / "data"
    _run(user, tools / "initdb", "--no-sync", "-A", "trust", "-U", "twistedkv", "-E", "UTF8", "-D", data)
    return data


def _copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-a", source, target], check=True)  # unlike shutil, it keeps the owner


def _run(user: str | None, *command: str | Path) -> None:
    with TemporaryFile() as output:  # no pipe, because the server keeps that of pg_ctl open
        done = subprocess.run(
            command,
            user=user,
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            timeout=WAIT_S,
            check=False,
        )
        if done.returncode:
            output.seek(0)
            raise RuntimeError(f"{command[0]} failed: {output.read()!r}")


@cache
def server_url() -> URL:
    """Return the URL of the server that all tests of this process share. Starts one if necessary."""
    if named := os.environ.get("TWISTEDKV_TEST_POSTGRESQL"):
        return make_url(named).set(drivername="postgresql+psycopg")
    server = Server()
    atexit.register(server.remove)
    return server.url


def new_schema() -> URL:
    """Create an empty schema, and return the server's URL with it."""
    url, name = server_url(), f"test_{uuid4().hex}"
    with connect(url) as connection:
        connection.execute(f"CREATE SCHEMA {name}")
    return url.update_query_dict({"options": f"-csearch_path={name}"})


def connect(url: URL) -> psycopg.Connection[tuple[object, ...]]:
    """Open a separate connection for the test, in autocommit mode."""
    plain = url.set(drivername="postgresql").render_as_string(hide_password=False)
    return psycopg.connect(plain, autocommit=True)


def refusing_port(test: SynchronousTestCase) -> int:
    """A port on loopback that refuses connections, and that no other program can get until the test ends."""
    reserved = socket.socket()
    test.addCleanup(reserved.close)
    reserved.bind(("127.0.0.1", 0))
    return reserved.getsockname()[1]


def unprivileged() -> str | None:
    """The user to run the server as, because PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name for entry in pwd.getpwall()}
    return next(name for name in ("postgres", "nobody") if name in names)

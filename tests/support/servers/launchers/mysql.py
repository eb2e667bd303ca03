"""Real MySQL servers for tests: MariaDB, or the ``mysqld`` that ``TWISTEDKV_MYSQLD`` names.

The shared one is started by the first test that needs it, and is stopped when the process exits.
``TWISTEDKV_TEST_MYSQL`` can name a running server instead, as a URL with a user who has all rights.
"""

import atexit
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path
from tempfile import mkdtemp
from typing import Any
from uuid import uuid4

import pymysql

from tests.support.programs import require
from tests.support.servers.launchers.processes import free_ports
from tests.support.storage.databases import OnDatabase, Rows
from twistedkv.storage.mysql.dialect import MySQL
from twistedkv.storage.mysql.url import parse
from twistedkv.storage.sql.backend import SQLBackend

WAIT_S = 120
MYSQLD = os.environ.get("TWISTEDKV_MYSQLD")
UNSAFE = ("--innodb-flush-log-at-trx-commit=2", "--skip-log-bin")  # Most tests do not need durability.
_SMALL = (
    *("--no-defaults", "--innodb-buffer-pool-size=64M", "--performance-schema=OFF", "--innodb-use-native-aio=OFF"),
    *(("--user=root",) if os.geteuid() == 0 else ()),
    *(("--loose-mysqlx=OFF", "--loose-innodb-redo-log-capacity=32M") if MYSQLD else ("--innodb-log-file-size=32M",)),
)


class Server:
    """A server on loopback that a test starts for itself. Its user root has no password.

    Args:
        settings: options of the server.
        data: a data directory to copy; by default, that of a new server.
    """

    def __init__(self, settings: Sequence[str] = UNSAFE, data: Path | None = None) -> None:
        self.settings = settings
        self.directory = Path(mkdtemp(prefix="twistedkv-mysql-"))
        self.data, self.socket = self.directory / "data", self.directory / "socket"
        (self.port,) = free_ports(1)
        self.url = f"mysql://root@127.0.0.1:{self.port}/mysql"
        shutil.copytree(data or _empty_data(), self.data)
        self.start()

    def start(self) -> None:
        """Start it and wait until it accepts connections."""
        places = (f"--datadir={self.data}", f"--socket={self.socket}", f"--tmpdir={self.directory}")
        command = [_program(), *_SMALL, *places, "--bind-address=127.0.0.1", f"--port={self.port}", *self.settings]
        user = "mysql" if os.geteuid() == 0 and "--wsrep-on=ON" in command else None  # for rsync
        if user:
            subprocess.run(["chown", "-R", user, self.directory], check=True)
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, user=user, cwd="/"
            )
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                connect(self.url).close()
                return
            except pymysql.Error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    self.kill()
                    raise RuntimeError(f"no start: {(self.directory / 'log').read_text()[-2000:]}") from None
                time.sleep(0.05)  # noqa: TID251  another process has no condition to wait on

    def kill(self) -> None:
        """Let it crash."""
        self.process.kill()
        self.process.wait()

    def remove(self) -> None:
        """Stop it, if it runs, and delete everything."""
        self.kill()
        shutil.rmtree(self.directory)


@contextmanager
def galera(count: int = 3) -> Iterator[list[Server]]:
    """Run the nodes of a Galera cluster. A killed node joins again with ``start``, if the others have a quorum."""
    provider = next(Path("/usr/lib").glob("*/libgalera_smm.so"), None) or require("garbd", package="galera-4")
    ports = free_ports(3 * count)
    peers = ",".join(f"127.0.0.1:{port}" for port in ports[:count])

    def settings(node: int) -> list[str]:
        group, increments, snapshots = (f"127.0.0.1:{port}" for port in ports[node::count])
        options = (
            f"gmcast.listen_addr=tcp://{group};ist.recv_addr={increments};ist.recv_bind={increments};gcache.size=64M"
        )
        return [
            *(*UNSAFE, "--binlog-format=ROW", "--wsrep-on=ON", f"--wsrep-provider={provider}"),
            *(f"--wsrep-node-address={group}", f"--wsrep-cluster-address=gcomm://{peers}"),
            *(f"--wsrep-sst-receive-address={snapshots}", f"--wsrep-provider-options={options}"),
        ]

    with ExitStack() as stack:
        nodes = [first := Server([*settings(0), "--wsrep-new-cluster"])]
        stack.callback(first.remove)
        first.process.terminate()  # nodes that begin with a copy of its data join quickly
        first.process.wait(WAIT_S)
        seed = Path(shutil.copytree(first.data, first.directory / "seed"))
        first.start()
        first.settings = settings(0)
        for node in range(1, count):
            nodes.append(Server(settings(node), seed))
            stack.callback(nodes[-1].remove)
        yield nodes


def _program() -> str:
    return MYSQLD or shutil.which("mariadbd", path="/usr/sbin") or require("mariadbd", package="mariadb-server")


@cache
def _empty_data() -> Path:
    """The data directory of a new server, which takes seconds to create; copied for each server of this process."""
    directory = Path(mkdtemp(prefix="twistedkv-mysql-"))
    atexit.register(shutil.rmtree, directory)
    if MYSQLD:
        command = [MYSQLD, *_SMALL, "--initialize-insecure"]
    else:
        install = require("mariadb-install-db", package="mariadb-server")
        command = [install, *_SMALL, "--auth-root-authentication-method=normal", "--skip-test-db"]
    command += [f"--datadir={directory / 'data'}", f"--tmpdir={directory}"]
    subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=WAIT_S, check=True)
    return directory / "data"


@cache
def server_url() -> str:
    """Return the URL of the server that all tests of this process share. Starts one if necessary."""
    if named := os.environ.get("TWISTEDKV_TEST_MYSQL"):
        return named
    server = Server()
    atexit.register(server.remove)
    return server.url


def new_database(url: str | None = None) -> str:
    """Create an empty database on the server of ``url`` or on the shared one, and return its URL."""
    url, name = url or server_url(), f"test_{uuid4().hex}"
    run(url, f"CREATE DATABASE {name}")
    return f"{url.rpartition('/')[0]}/{name}"


def connect(url: str) -> Any:
    """Open a separate connection for the test to the first server in ``url``, in autocommit mode."""
    parts = parse(url)
    host, port = parts.servers[0]
    login = {"user": parts.user, "password": parts.password, "database": parts.database}
    return pymysql.connect(host=host, port=port, autocommit=True, ssl_disabled=not MYSQLD, **login)


def run(url: str, *statements: str) -> list[tuple[Any, ...]]:
    """Run statements in a session of their own, and return the rows of the last one."""
    with closing(connect(url)) as connection, connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return list(cursor.fetchall())


class OnMySQL(OnDatabase):
    """The database is on the shared server."""

    name = "MySQL"

    def setUp(self) -> None:
        self._storage = new_database()
        self.addCleanup(run, server_url(), f"DROP DATABASE {parse(self._storage).database}")
        super().setUp()

    @property
    def storage(self) -> str:
        return self._storage

    def make_backend(self) -> SQLBackend:
        return SQLBackend(MySQL(parse(self.storage)))

    def make_rival(self) -> SQLBackend:
        """Return a backend that does not wait for the lock."""
        return SQLBackend(MySQL(parse(self.storage), lock_wait_s=0))

    def select(self, query: str) -> Rows:
        return run(self.storage, query)

    def execute(self, *statements: str) -> None:
        run(self.storage, *statements)

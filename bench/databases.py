"""The database servers of the benchmarks. They sync every commit to disk, and are reached through a Unix socket."""

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import uuid4

from bench.large.usage import cpu_s, family_cpu_s
from tests.support.servers.launchers import mysql, postgresql

# MariaDB's defaults, in place of the small sizes that tests use.
_MYSQL_SETTINGS = (
    *("--innodb-flush-log-at-trx-commit=1", "--skip-log-bin", "--innodb-buffer-pool-size=128M"),
    "--innodb-redo-log-capacity=96M" if mysql.MYSQLD else "--innodb-log-file-size=96M",
)


class PostgreSQL:
    """A running server with its default settings."""

    name = "PostgreSQL"

    def __init__(self) -> None:
        self._server = postgresql.Server(settings="")

    @contextmanager
    def database(self) -> Iterator[str]:
        """The URL of an empty database, which is dropped after the block."""
        name, url = f"bench_{uuid4().hex}", self._server.url
        with postgresql.connect(url) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        try:
            yield url.set(drivername="postgres", database=name).render_as_string(hide_password=False)
        finally:
            with postgresql.connect(url) as connection:
                connection.execute(f"DROP DATABASE {name} WITH (FORCE)")

    def cpu_s(self) -> float:
        """The CPU time of its processes so far."""
        return family_cpu_s(int((self._server.data / "postmaster.pid").read_text().split()[0]))

    def close(self) -> None:
        """Stop it, and delete its data."""
        self._server.remove()


class MySQL:
    """Like :class:`PostgreSQL`, for MariaDB or the ``mysqld`` that ``TWISTEDKV_MYSQLD`` names."""

    name = "MySQL" if mysql.MYSQLD else "MariaDB"

    def __init__(self) -> None:
        self._server = mysql.Server(_MYSQL_SETTINGS)

    @contextmanager
    def database(self) -> Iterator[str]:
        """The URL of an empty database, which is dropped after the block."""
        name = mysql.new_database(self._server.url).rpartition("/")[2]
        try:
            yield f"mysql://root@unix({self._server.socket})/{name}"
        finally:
            mysql.run(self._server.url, f"DROP DATABASE {name}")

    def cpu_s(self) -> float:
        """The CPU time of its process so far."""
        return cpu_s(self._server.process.pid)

    def close(self) -> None:
        """Stop it, and delete its data."""
        self._server.remove()


DatabaseServer = PostgreSQL | MySQL
DATABASE_SERVERS: dict[str, type[DatabaseServer]] = {"postgresql": PostgreSQL, "mysql": MySQL}

"""Asks MySQL and MariaDB servers for their roles; :mod:`twistedkv.storage.sql.remote.primaries` has the rules.

This module imports PyMySQL, which is optional. So import it only when a connection is needed.
"""

from collections.abc import Mapping, Sequence
from contextlib import closing
from math import inf
from time import monotonic
from typing import Any, Final, NamedTuple

from twistedkv.storage.backend import DatabaseUnavailableError
from twistedkv.storage.mysql import advice
from twistedkv.storage.mysql.driver import CONNECT_S, Error, MySQLSession, OperationalError
from twistedkv.storage.mysql.owner import SILENCE_S
from twistedkv.storage.mysql.url import MySQLURL
from twistedkv.storage.sql.commits import MARK
from twistedkv.storage.sql.remote.primaries import ServerRole, ServerStatus

# These decide where a write ends up, also in sessions that have begun before they changed.
_ROLE_SETTINGS: Final = (
    *("read_only", "innodb_read_only", "transaction_read_only", "tx_read_only"),
    *("wsrep_on", "wsrep_provider", "wsrep_provider_options"),
    *("group_replication_group_name", "group_replication_single_primary_mode"),
)
# The upper bits of UUID_SHORT() are the server's ID and the time of its start. MariaDB has no server_uuid.
_SERVER: Final = "SELECT CONCAT_WS(' ', @@hostname, @@port, @@datadir, @@server_id, UUID_SHORT() >> 24)"
# Clusters that were started from the same data have the same UUID, so their current members are compared, too.
_CLUSTER: Final = ("wsrep_cluster_state_uuid", "wsrep_cluster_conf_id", "wsrep_incoming_addresses")
_NODE: Final = ("wsrep_ready", "wsrep_cluster_size", "wsrep_gcomm_uuid")
_NO_TABLE: Final = 1146
_NO_PRIVILEGE: Final = 1227
_NO_REPLICATION: Final = 1794  # The server_id is 0, or the tables of replication are unusable, as after some restores.
_UNREACHABLE: Final = (2003, 2013)


class OwnerHeartbeat(NamedTuple):
    """The last heartbeat seen in the owner row; see :mod:`twistedkv.storage.mysql.owner`."""

    beat: int
    changed_s: float


class MySQLServerList:
    """The :class:`~twistedkv.storage.sql.remote.primaries.ServerList` of a URL.

    Args:
        url: the database, with the password.
        lock: the name of the lock that a process holds while it uses the database.
        heartbeats: the last heartbeat at each address. The dictionary is updated, and must outlast this object.
    """

    def __init__(self, url: MySQLURL, lock: str, heartbeats: dict[str, OwnerHeartbeat]) -> None:
        self.servers = {str(server): server for server in url.servers}
        self.addresses: Sequence[str] = list(self.servers)
        self._url = url
        self._lock = lock
        self._heartbeats = heartbeats

    def probe(self, address: str) -> ServerStatus:
        with closing(MySQLSession(self._url, *self.servers[address])) as session:
            session.start()
            session.limit_answers(CONNECT_S)
            session.execute("SET SESSION lock_wait_timeout = 1, sql_select_limit = 100")
            settings = read_settings(session, advice.SETTINGS)
            is_cluster = advice.is_galera(settings)
            if settings.get("wsrep_provider_options"):  # The other nodes may be healthy.
                for reason in advice.refusals(settings):
                    raise DatabaseUnavailableError(f"{self._url.shown()}: {reason}")
            server = _cluster_of(session) if is_cluster else session.execute(_SERVER)[0][0]
            mark = _value(session, b"", "SELECT value FROM bucket_meta WHERE `key` = %s", MARK)
            return ServerStatus(
                address=address,
                server=server,
                role=_role_of(session, settings),
                is_in_use=self._has_heartbeat(session, address) if is_cluster else self._is_locked(session),
                writer=None if mark is None else mark.partition(b" ")[0],
                wal_rows=_value(session, 0, "SELECT MAX(number) FROM raft_log"),
                is_cluster=is_cluster,
            )

    def failure(self, answers: Mapping[str, ServerStatus | Exception]) -> Exception:
        read_only = OperationalError(1290, "the server is read-only")
        errors = [read_only if isinstance(answer, ServerStatus) else answer for answer in answers.values()]
        return min(errors, key=lambda error: advice.number_of(error) in _UNREACHABLE)

    def _is_locked(self, session: MySQLSession) -> bool:
        return session.execute("SELECT IS_USED_LOCK(%s)", self._lock) != [(None,)]

    def _has_heartbeat(self, session: MySQLSession, address: str) -> bool:
        beat = _value(session, 0, "SELECT beat FROM member_owner WHERE process <> ''")
        if not beat:
            return False
        seen = self._heartbeats.setdefault(address, OwnerHeartbeat(beat, -inf))
        if beat != seen.beat:
            seen = self._heartbeats[address] = OwnerHeartbeat(beat, monotonic())
        return monotonic() - seen.changed_s < SILENCE_S


def read_settings(session: MySQLSession, names: Sequence[str]) -> dict[str, str]:
    """Read these global variables, omitting any that the server does not have."""
    settings = dict(session.execute("SHOW GLOBAL VARIABLES WHERE variable_name IN %s", names))
    if advice.is_galera(settings):  # SHOW may truncate wsrep_provider_options.
        settings["wsrep_provider_options"] = session.execute("SELECT @@wsrep_provider_options")[0][0] or ""
    return settings


def change_of_role(session: MySQLSession) -> str:
    """Why a session that was allowed to write must not go on; empty if it may."""
    settings = session.settings | read_settings(session, _ROLE_SETTINGS)
    if advice.is_read_only(settings):  # A user with SUPER could still write.
        return "the server has become read-only"
    for reason in advice.refusals(settings):
        return reason
    if advice.is_galera(settings) != advice.is_galera(session.settings):
        return "the server has joined or left a Galera cluster"
    return ""


def is_replica(session: MySQLSession, settings: Mapping[str, str]) -> bool:
    """Whether the server applies the changes of another. MySQL only tells users who have REPLICATION CLIENT."""
    if "MariaDB" in settings["version"]:
        return any(int(count) for _, count in session.execute("SHOW GLOBAL STATUS LIKE 'Slaves_running'"))
    try:
        with session.cursor() as cursor:
            cursor.execute("SHOW REPLICA STATUS")
            names = [column[0] for column in cursor.description or ()]
            channels = [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]
    except Error as error:
        if advice.number_of(error) not in (_NO_PRIVILEGE, _NO_REPLICATION):
            raise
        return False
    return any(channel["Replica_SQL_Running"] == "Yes" for channel in channels)


def _role_of(session: MySQLSession, settings: Mapping[str, str]) -> ServerRole:
    if advice.is_read_only(settings):
        return ServerRole.READ_ONLY
    if advice.is_galera(settings):  # One node may replicate for its whole cluster.
        return ServerRole.PRIMARY
    return ServerRole.WRITABLE_REPLICA if is_replica(session, settings) else ServerRole.PRIMARY


def _cluster_of(session: MySQLSession) -> str:
    status = dict(session.execute("SHOW GLOBAL STATUS WHERE variable_name IN %s", (*_CLUSTER, *_NODE)))
    if status["wsrep_ready"] != "ON":
        raise OperationalError(1047, "the server is not ready")
    if status["wsrep_cluster_size"] == "1":
        return str(status["wsrep_gcomm_uuid"])
    return " ".join(status[name] for name in _CLUSTER)


def _value(session: MySQLSession, default: object, query: str, *parameters: object) -> Any:
    """The only value of a query; ``default`` if there is no row or table, and None if it is locked or corrupt."""
    try:
        rows = session.execute(query, *parameters)
    except Error as error:
        if not session.open:
            raise
        return default if advice.number_of(error) == _NO_TABLE else None
    return (rows[0][0] if rows else None) or default

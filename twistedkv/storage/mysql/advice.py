"""What the errors and the settings of a server mean for the member, and what the operator can do about them."""

import re
from collections.abc import Iterator, Mapping

MIN_PACKET_BYTES = 16 << 20  # This is MariaDB's default. Statements with many small values take up to half of it.

# PyMySQL's OperationalError also stands for wrong statements, so errors are told apart by their numbers.
DISK_FULL = frozenset({1021, 1114})
_TOO_LARGE = frozenset({1153})  # A statement exceeds max_allowed_packet.
_DEADLOCK = 1213
# The server has tried in vain to prepare a statement again, because FLUSH TABLES or a full table_definition_cache kept
# closing its table. It has not run the statement.
STALE_STATEMENT = 1615
# The user has no access to the database, the password is wrong, or the host is blocked.
_LOGIN_REFUSED = frozenset({1044, 1045, 1129})
# The server has too many connections, or is out of memory or threads.
_OVERLOADED = frozenset({1040, 1041, 1135, 1203, 1226})
_CONNECTION_FAILED = frozenset({1158, 1159, 1160, 1161, 2002, 2003, 2006, 2013, 2014, 2026, 2055})
# The cause is a lock timeout, a deadlock, KILL QUERY, or a failed commit.
_ROLLED_BACK = frozenset({1180, 1205, 1213, 1317, 3100, 3101})
_SESSION_ENDED = frozenset({1053, 1927, 3169, 4031})  # A shutdown, KILL or a timeout has ended the session.
# The server has no quorum, is read-only, or is offline.
_SERVER_NOT_WRITABLE = frozenset({1047, 1290, 1792, 1836, 1874, 3032})
# A prepared statement is unknown: a proxy or Aurora has kept the connection, but replaced the session with its locks.
_SESSION_REPLACED = frozenset({1243})

# These errors can end without a change to the member, so it tries again.
OUTAGES = frozenset({STALE_STATEMENT}).union(
    *(DISK_FULL, _LOGIN_REFUSED, _OVERLOADED, _CONNECTION_FAILED, _ROLLED_BACK),
    *(_SESSION_ENDED, _SESSION_REPLACED, _SERVER_NOT_WRITABLE),
)
# After these errors the session is replaced: another server may be the primary now, or a limit may have been raised.
RECONNECTS = _SESSION_ENDED | _SESSION_REPLACED | _SERVER_NOT_WRITABLE | _TOO_LARGE

_GRANT = "run GRANT ALL ON {database}.* TO {user}@'HOST', with the host of that account"
_ADVICE = {
    (1021, 1114): "make room on the disk of the database server",
    (1030, 1034, 1712, 1877): "its disk may be full or faulty; restore a backup, or replace this member of the cluster",
    (1040, 1203, 1226): "end other sessions, or raise max_connections or the user's limits",
    (1044,): f"create the database if it is missing, and {_GRANT}",
    (1142, 1143, 1227): _GRANT,
    (1045, 1698): "check the user, and the password from --storage-password-command or in --storage, where % is %25",
    (1047,): "this Galera node has no quorum or is still joining; name all nodes in --storage, separated by commas",
    (1049,): "name another database in --storage, or run CREATE DATABASE {database}",
    (1071, 1709): "set innodb_page_size to at least 16K on the server",
    (1129,): "run mysqladmin flush-hosts on the server",
    (1130,): "create the user for this host: CREATE USER {user}@'%' IDENTIFIED BY '…'",
    (1153, 1301): "raise max_allowed_packet on the server above the highest --max-request-bytes of all members",
    (1197,): "raise max_binlog_cache_size on the server",
    (1205,): "another session has locked a table or a row of this member; SHOW PROCESSLIST shows which",
    (1206,): "raise innodb_buffer_pool_size on the server",
    (1290, 1792, 1836, 1874): "name the primary server in --storage, or all servers: mysql://user@host1,host2/database",
    (STALE_STATEMENT,): "if this happens often, raise table_definition_cache on the server",
    (1665,): "set binlog_format to ROW on the server",
    (1820, 1862): "set a new password with ALTER USER {user}",
    (2002, 2003, 2006, 2013): "check host and port in --storage, and that the server is running",
    (2026,): "check the files in --storage, and turn on the server's TLS; on a trusted network, set ssl-mode=disabled",
    (2059,): "give the user another method to log in with: ALTER USER {user} IDENTIFIED BY '…'",
    (3032,): "turn off offline_mode on the server, or name all servers in --storage, separated by commas",
    (3100,): "see the server's log; a large snapshot needs a higher group_replication_transaction_size_limit",
    (3159,): "add ssl-ca=FILE or ssl-mode=required to --storage",
}
_ADVICE_BY_TEXT = {  # The driver has one error number for all failed connections. The first matching pattern counts.
    "(Hostname|IP address) mismatch": "use a name from the server's certificate as the host in --storage",
    "CERTIFICATE_VERIFY_FAILED": "set ssl-ca in --storage to the file of the server's CA",
    r"\[SSL": "check ssl-cert and ssl-key in --storage, and the server's settings for TLS",
    "writeset size|replication fragment": "raise wsrep_max_ws_size on all nodes to six times --max-request-bytes",
    "wsrep_max_ws_rows": "set wsrep_max_ws_rows to 0 on all nodes",
}
# A server is read-only if any of these variables is on. The readers of Amazon Aurora set innodb_read_only.
_READ_ONLY = ("read_only", "innodb_read_only", "transaction_read_only", "tx_read_only")
_OLDEST_MARIADB = (10, 6)
# In older versions, ANALYZE makes all statements wait for the slowest query of any other program.
_OLDEST_MYSQL = (8, 0, 24)
SETTINGS = (  # The server's variables that are read for each connection.
    *_READ_ONLY,
    *("version", "version_comment", "max_allowed_packet"),
    *("log_bin", "sync_binlog", "binlog_format", "binlog_storage_engine"),
    *("innodb_flush_log_at_trx_commit", "innodb_doublewrite", "wsrep_on", "wsrep_provider", "wsrep_provider_options"),
    *("group_replication_group_name", "group_replication_single_primary_mode"),
)


def number_of(error: BaseException | None) -> int:
    """The number of an error of the driver; 0 if it has none."""
    if error is None or not error.args:
        return 0
    number = error.args[0]
    return number if isinstance(number, int) else 0


def is_aborted(error: BaseException) -> bool:
    """Whether this error of a backend means that the server has aborted a transaction in favour of another one.

    Galera aborts even a reading transaction whenever a table is rebuilt or altered on any node.
    """
    return number_of(getattr(error.__cause__, "orig", None)) == _DEADLOCK


def advice_for(number: int, message: str) -> str:
    """What to do about an error, with the fields ``user`` and ``database``; empty if that is not known."""
    for pattern, advice in _ADVICE_BY_TEXT.items():
        if re.search(pattern, message):
            return advice
    for numbers, advice in _ADVICE.items():
        if number in numbers:
            return advice
    return ""


def is_galera(settings: Mapping[str, str]) -> bool:
    """Whether the server is a node of a Galera cluster."""
    has_provider = settings.get("wsrep_provider", "none").lower() not in ("none", "")
    return has_provider and settings.get("wsrep_on") != "OFF"


def is_read_only(settings: Mapping[str, str]) -> bool:
    """Whether the server refuses writes. It would still grant locks."""
    return any(settings.get(name, "OFF") != "OFF" for name in _READ_ONLY)


def refusals(settings: Mapping[str, str]) -> Iterator[str]:
    """The reasons why a member must not write to this server."""
    yield from _refusals_of_version(settings)
    if int(settings["max_allowed_packet"]) < MIN_PACKET_BYTES:
        yield f"max_allowed_packet is too small for large values; set it to {MIN_PACKET_BYTES >> 20}M or more"
    if settings.get("log_bin") == "ON" and settings.get("binlog_format") == "STATEMENT":
        yield "replicas could get other rows, because binlog_format is STATEMENT; set it to ROW"
    if settings.get("group_replication_group_name") and settings["group_replication_single_primary_mode"] == "OFF":
        yield "a lock would hold on one of several primaries only; turn on group_replication_single_primary_mode"
    yield from _refusals_of_galera(settings)


def _refusals_of_version(settings: Mapping[str, str]) -> Iterator[str]:
    version = settings["version"]
    other_product = re.search("TiDB|Vitess", f"{version} {settings.get('version_comment')}")
    if other_product:
        yield f"{other_product.group()} cannot replace all data in one transaction; use MySQL, MariaDB or PostgreSQL"
        return
    numbers = tuple(int(digits) for digits in re.findall(r"\d+", version)[:3])
    oldest = _OLDEST_MARIADB if "MariaDB" in version else _OLDEST_MYSQL
    if numbers < oldest:
        yield f"the server has version {version}; upgrade it to MySQL 8.0.24 or MariaDB 10.6"


def _refusals_of_galera(settings: Mapping[str, str]) -> Iterator[str]:
    options = settings.get("wsrep_provider_options", "")
    if is_galera(settings):
        unsafe = re.search(r"(?P<name>pc\.ignore_(sb|quorum)) = (true|yes|on|1)", options, re.IGNORECASE)
        if unsafe:
            name = unsafe["name"]
            yield f"both parts of a split cluster would accept writes; turn off {name} in wsrep_provider_options"
    elif options and "galera" in settings.get("wsrep_provider", ""):
        yield "this Galera node would not replicate its writes; turn on wsrep_on"


def risks(settings: Mapping[str, str]) -> Iterator[str]:
    """The settings with which the server can lose what it has confirmed."""
    if settings["innodb_flush_log_at_trx_commit"] in ("0", "2"):
        yield "a crash of the server's machine can lose acknowledged writes; set innodb_flush_log_at_trx_commit to 1"
    has_binlog_files = settings.get("log_bin") == "ON" and settings.get("binlog_storage_engine", "").lower() != "innodb"
    if has_binlog_files and settings["sync_binlog"] != "1":
        yield "after a power failure, the server or its replicas can lack acknowledged writes; set sync_binlog to 1"
    if settings.get("innodb_doublewrite") in ("OFF", "DETECT_ONLY"):
        yield "a power failure can damage the database, unless the disk writes whole pages; turn on innodb_doublewrite"

"""What the errors and the settings of a server mean for the member, and what the operator can do about them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

MIN_PACKET_BYTES = 16 << 20  # MariaDB's default; the driver doubles the size of values

# PyMySQL's OperationalError also stands for wrong statements, so errors are told apart by their numbers. These may pass
# without a change to the member: a lost or refused connection, a lock, a conflict, a failover, a node without quorum.
DISK_FULL = frozenset({1021, 1114})
OUTAGES = DISK_FULL | frozenset(
    {1040, 1044, 1045, 1047, 1053, 1129, 1158, 1159, 1160, 1161, 1180, 1203, 1205, 1213, 1226, 1290, 1317, 1792, 1836}
    | {1041, 1135, 1874, 1927, 2002, 2003, 2006, 2013, 2014, 2026, 2055, 3032, 3100, 3101, 3169, 4031}
)
# After these the session is replaced, because another server may be the right one, or the setting may have been raised.
RECONNECTS = frozenset({1047, 1053, 1153, 1290, 1792, 1836, 1874, 1927, 3032, 3169, 4031})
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
    (1153, 1301): "raise max_allowed_packet on the server to three times --max-request-bytes",
    (1197,): "raise max_binlog_cache_size on the server",
    (1205,): "another session has locked a table or a row of this member; SHOW PROCESSLIST shows which",
    (1206,): "raise innodb_buffer_pool_size on the server",
    (1290, 1792, 1836, 1874): "name the primary server in --storage, or all servers: mysql://user@host1,host2/database",
    (1665,): "set binlog_format to ROW on the server",
    (1820, 1862): "set a new password with ALTER USER {user}",
    (2002, 2003, 2006, 2013): "check host and port in --storage, and that the server is running",
    (2026,): "check ssl-mode and the files in --storage, and that the server has TLS turned on",
    (2059,): "give the user another method to log in with: ALTER USER {user} IDENTIFIED BY '…'",
    (3032,): "turn off offline_mode on the server, or name all servers in --storage, separated by commas",
    (3100,): "see the server's log; a large snapshot needs a higher group_replication_transaction_size_limit",
    (3159,): "add ssl-ca=FILE or ssl-mode=required to --storage",
}
_ADVICE_BY_TEXT = {  # the driver has one number for all failed connections; the first match counts
    "(Hostname|IP address) mismatch": "use a name from the server's certificate as the host in --storage",
    "CERTIFICATE_VERIFY_FAILED": "set ssl-ca in --storage to the file of the server's CA",
    r"\[SSL": "check ssl-cert and ssl-key in --storage, and the server's settings for TLS",
    "writeset size": "raise wsrep_max_ws_size on all nodes",
}
_READ_ONLY = ("read_only", "innodb_read_only", "transaction_read_only", "tx_read_only")  # Aurora's readers: the second
SETTINGS = (  # the server's variables that are read for each connection
    *_READ_ONLY,
    *("version", "version_comment", "max_allowed_packet"),
    *("log_bin", "sync_binlog", "binlog_format", "binlog_storage_engine"),
    *("innodb_flush_log_at_trx_commit", "innodb_doublewrite", "wsrep_on", "wsrep_provider", "wsrep_provider_options"),
    *("group_replication_group_name", "group_replication_single_primary_mode"),
)


def number_of(error: BaseException | None) -> int:
    """The number of an error of the driver; 0 if it has none."""
    return error.args[0] if error is not None and error.args and isinstance(error.args[0], int) else 0


def advice_for(number: int, message: str) -> str:
    """What to do about an error, with the fields ``user`` and ``database``; empty if that is not known."""
    by_text = (text for pattern, text in _ADVICE_BY_TEXT.items() if re.search(pattern, message))
    return next(by_text, "") or next((text for numbers, text in _ADVICE.items() if number in numbers), "")


def is_galera(settings: Mapping[str, str]) -> bool:
    """Whether the server is a node of a Galera cluster."""
    return settings.get("wsrep_provider", "none").lower() not in ("none", "") and settings.get("wsrep_on") != "OFF"


def is_read_only(settings: Mapping[str, str]) -> bool:
    """Whether the server refuses writes. It would still grant locks."""
    return any(settings.get(name, "OFF") != "OFF" for name in _READ_ONLY)


def refusals(settings: Mapping[str, str]) -> Iterator[str]:
    """The reasons why a member must not write to this server."""
    version = settings["version"]
    # In earlier versions of MySQL, ANALYZE makes all statements wait for the slowest query of any other program.
    oldest = (10, 6) if "MariaDB" in version else (8, 0, 24)
    if other := re.search("TiDB|Vitess", f"{version} {settings.get('version_comment')}"):
        yield f"{other[0]} cannot replace all data in one transaction; use MySQL, MariaDB or PostgreSQL"
    elif tuple(map(int, re.findall(r"\d+", version)[:3])) < oldest:
        yield f"the server has version {version}; upgrade it to MySQL 8.0.24 or MariaDB 10.6"
    if int(settings["max_allowed_packet"]) < MIN_PACKET_BYTES:
        yield f"max_allowed_packet is too small for large values; set it to {MIN_PACKET_BYTES >> 20}M or more"
    if settings.get("log_bin") == "ON" and settings.get("binlog_format") == "STATEMENT":
        yield "replicas could get other rows, because binlog_format is STATEMENT; set it to ROW"
    if settings.get("group_replication_group_name") and settings["group_replication_single_primary_mode"] == "OFF":
        yield "a lock would hold on one of several primaries only; turn on group_replication_single_primary_mode"
    if not is_galera(settings):
        if "galera" in settings.get("wsrep_provider", "") and settings.get("wsrep_provider_options"):
            yield "this Galera node would keep writes to itself; turn on wsrep_on"
    elif split := re.search(
        r"(pc\.ignore_(?:sb|quorum)) = (?:true|yes|on|1)", settings["wsrep_provider_options"], re.I
    ):
        yield f"both parts of a split cluster would accept writes; turn off {split[1]} in wsrep_provider_options"


def risks(settings: Mapping[str, str]) -> Iterator[str]:
    """The settings with which the server can lose what it has confirmed."""
    if settings["innodb_flush_log_at_trx_commit"] in ("0", "2"):
        yield "a crash of the server's machine can lose acknowledged writes; set innodb_flush_log_at_trx_commit to 1"
    has_binlog_files = settings.get("log_bin") == "ON" and settings.get("binlog_storage_engine", "").lower() != "innodb"
    if has_binlog_files and settings["sync_binlog"] != "1":
        yield "after a power failure, the server or its replicas can lack acknowledged writes; set sync_binlog to 1"
    if settings.get("innodb_doublewrite") in ("OFF", "DETECT_ONLY"):
        yield "a power failure can damage the database, unless the disk writes whole pages; turn on innodb_doublewrite"

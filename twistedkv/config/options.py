"""All options of a member, and the frozen :class:`Config` that holds their values.

Each option is a field of :class:`Config`. The flags of ``twistd twistedkv``, its ``--help``, the ``TWISTEDKV_*``
variables, the keys of the configuration file and ``docs/configuration.md`` are all derived from these fields. Names and
meanings are etcd's (``server/embed/config.go``, ``server/etcdmain/help.go``) where etcd has the option.
:func:`twistedkv.config.load.load_config` builds a :class:`Config`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from enum import Enum
from pathlib import Path
from ssl import TLSVersion
from typing import Any

from twisted.logger import LogLevel

from twistedkv.config import types
from twistedkv.config.gates import FEATURE_GATES
from twistedkv.config.invitations import Token
from twistedkv.config.sources import Option
from twistedkv.config.urls import InitialCluster, Url

EXTENSIVE = "extensive"
JSON = "json"
MAX_ELECTION_TIMEOUT_MS = 50_000  # etcd server/embed/config.go: maxElectionMs


class CompactionMode(Enum):
    """The unit of ``--auto-compaction-retention``."""

    PERIODIC = "periodic"
    REVISION = "revision"


class ClusterState(Enum):
    """Whether a member bootstraps a new cluster or joins an existing one."""

    NEW = "new"
    EXISTING = "existing"


_COMPACTION_MODE = types.choice({mode.value: mode for mode in CompactionMode})
_CLUSTER_STATE = types.choice({state.value: state for state in ClusterState})
_MAX_UINT = 2**64 - 1
_ENTRIES = types.integer("N", "entries", 0, _MAX_UINT)
_MILLISECONDS = types.integer("MS", "milliseconds", 1, MAX_ELECTION_TIMEOUT_MS)
_TLS_VERSION = types.choice({"TLS1.2": TLSVersion.TLSv1_2, "TLS1.3": TLSVersion.TLSv1_3})
_LOG_LEVEL = types.choice(
    {
        "debug": LogLevel.debug,
        "info": LogLevel.info,
        "warn": LogLevel.warn,
        "warning": LogLevel.warn,
        "error": LogLevel.error,
        "dpanic": LogLevel.critical,
        "panic": LogLevel.critical,
        "fatal": LogLevel.critical,
    },
    any_case=True,
)


def _options(section: str) -> Callable[..., Any]:
    """Declares fields of :class:`Config`; takes the other arguments of :class:`Option`.

    The flag is the name of the field with dashes and without the unit, unless ``flag`` says otherwise. A boolean
    option is false by default.
    """

    def declare(kind: types.ValueType[Any], help: str, **others: object) -> Any:
        default = "false" if kind is types.BOOL else ""
        return field(metadata={"section": section, "kind": kind, "help": help, "default": default, **others})

    return declare


_member = _options("Member")
_clustering = _options("Clustering")
_limits = _options("Limits")
_certificates = _options("Certificates")
_users = _options("Users and roles")
_monitoring = _options("Monitoring")
_backups = _options("Backups")
_unsafe = _options("Unsafe")


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The options of one member, checked and complete."""

    name: str = _member(types.NAME, "Human-readable name for this member.", default="default")
    data_dir: Path = _member(types.PATH, "Path to the data directory.", default_note="<name>.twistedkv")
    wal_dir: str = _member(
        types.PATH,
        "Path to a directory for the write-ahead log, for example on another disk.",
        default_note="<data-dir>",
    )
    import_etcd: str = _member(
        types.PATH, "Path to the data directory of a stopped etcd member, to import when this member has no data yet."
    )
    storage: str = _member(
        types.STORAGE_URL,
        "URL of the database that stores the keys, such as postgresql://user@host/database or "
        "mysql://user@host/database. Each member needs its own database or PostgreSQL schema, connected directly or "
        "through a pooler in session mode. A server requires a driver: pip install 'twistedkv[postgres]' or "
        "'twistedkv[mysql]'. During a database outage the member keeps accepting writes; /readyz fails after a minute.",
        default_note="sqlite:///<data-dir>/twistedkv.db",
    )
    storage_password_command: str = _member(
        types.COMMAND,
        "Command that prints the password for --storage, such as a cloud's login token. It runs without a "
        "shell, and must end within 10 seconds. Its output is used for at most 5 seconds, and is never logged.",
    )
    encryption_key_file: str = _member(
        types.PATH,
        "Encrypt values and credentials in the database, the log, temporary files and backups. The file has one key in "
        "each line, as `openssl rand -base64 32` prints it. The first key encrypts, and the others only decrypt. When "
        "the first key changes, the member encrypts its data again while it serves.",
    )
    encryption_key_command: str = _member(
        types.COMMAND,
        "Command that prints the keys, instead of --encryption-key-file. It runs at the start and then once a minute, "
        "without a shell, and must end within 10 seconds. Its output is never logged.",
    )
    log_in_storage: bool = _member(
        types.BOOL,
        "Also store the write-ahead log, and the CA if the member has generated one, in the database of --storage: "
        "PostgreSQL, MySQL or MariaDB, but not a Galera cluster. The member then needs no disk of its own, and can "
        "start on any machine with an empty data directory. An existing write-ahead log on disk is moved to the "
        "database.",
    )
    standby: bool = _member(
        types.BOOL,
        "Run as a standby: wait while another process serves this member from the database of --storage, and take "
        "over when that process fails or stops. Requires --log-in-storage. Both processes can have this option; the "
        "first to start is the active one. If the cluster has other members, --initial-advertise-peer-urls must "
        "always lead to the active process.",
    )
    listen_client_urls: tuple[Url, ...] = _member(
        types.CLIENT_LISTEN_URLS,
        "URLs to listen on for client traffic: gRPC, the JSON gateway and HTTP endpoints such as /health. 0.0.0.0 and "
        "[::] both mean all interfaces, over IPv4 and IPv6. The default uses the scheme of --advertise-client-urls. "
        "Port 0 selects a free port, which is logged. unix:///run/kv.sock, or unixs:// with TLS, is a socket that "
        "only the member's user can open.",
        default="https://127.0.0.1:2379",
    )
    listen_client_http_urls: tuple[Url, ...] = _member(
        types.CLIENT_LISTEN_URLS,
        "Separate URLs for the JSON gateway and HTTP endpoints. --listen-client-urls then serve only gRPC.",
    )
    listen_peer_urls: tuple[Url, ...] = _member(
        types.LISTEN_URLS,
        "URLs to listen on for peer traffic. The default uses the scheme of --initial-advertise-peer-urls.",
        default="https://127.0.0.1:2380",
    )
    socket_reuse_port: bool = _member(
        types.BOOL,
        "Set SO_REUSEPORT, so that several processes of the same user can listen on the same port. Replicas can share "
        "a client port in this way; a replica never shares its peer port.",
    )
    enable_http_api: bool = _member(types.BOOL, "Serve the HTTP API, under /kv/ on the client URLs.", default="true")
    enable_grpc_gateway: bool = _member(types.BOOL, "Serve the JSON gateway.", default="true")
    enable_v2: bool = _member(types.BOOL, "Accept v2 API requests, under /v2 on the client URLs.", default="true")
    enable_ui: bool = _member(
        types.BOOL,
        "Serve the web console under /ui/ on the client URLs. If authentication is enabled, browsers sign in with a "
        "user name and password, and need no client certificate.",
    )
    cors: tuple[str, ...] = _member(
        types.ORIGINS,
        "Origins that may send cross-origin requests (CORS). * allows all for etcd's APIs, but none for the HTTP API.",
        default="*",
    )
    host_whitelist: tuple[str, ...] = _member(
        types.NAMES, "Host names accepted in HTTP requests without TLS; * or an empty value allows all.", default="*"
    )
    watch_progress_interval_s: float = _member(
        types.DURATION_OR_ZERO,
        "Interval between progress notifications to idle watchers that requested them; at least 100ms. 0 means the "
        "default.",
        default="10m",
        alias="watch-progress-notify-interval",
        flag="experimental-watch-progress-notify-interval",
    )
    heartbeat_interval_ms: int = _member(_MILLISECONDS, "Time between heartbeats, in milliseconds.", default="100")
    election_timeout_ms: int = _member(
        _MILLISECONDS,
        "Time without a heartbeat before a follower starts an election, in milliseconds; at least five times "
        "--heartbeat-interval.",
        default="1000",
    )
    initial_election_tick_advance: bool = _member(
        types.BOOL,
        "Fast-forward the election timer on startup, so that the first election starts sooner.",
        default="true",
    )
    snapshot_count: int = _member(
        _ENTRIES,
        "Number of committed entries after which the Raft log is compacted; 0 means the default.",
        default="100000",
    )
    snapshot_catchup_entries: int = _member(
        _ENTRIES,
        "Number of entries to keep when the Raft log is compacted. Followers that are further behind receive a "
        "snapshot. 0 means the default.",
        default="5000",
        alias="snapshot-catchup-entries",
        flag="experimental-snapshot-catchup-entries",
    )
    feature_gates: Mapping[str, bool] = _member(  # whether each gate is on
        FEATURE_GATES, "Comma-separated feature gates of etcd. Some set an option, the others have no effect."
    )
    address: str = _clustering(
        types.ADDRESS,
        "IP address or host name at which other machines reach this member. It changes the defaults of the four "
        "options for client and peer URLs, to the ports 2379 and 2380 at this address, and 2379 on loopback.",
        default_note="with --join, the address from which this machine reaches the cluster",
    )
    join: Token | None = _clustering(
        types.INVITATION,
        "Token from `tkv member invite`, or a file with it. At the first start, the member gets its certificates and "
        "joins the cluster; it votes when it has caught up. The token also sets the default of --name. Use the same "
        "option for later starts.",
    )
    advertise_client_urls: tuple[Url, ...] = _clustering(
        types.CLIENT_URLS,
        "This member's client URLs to advertise. Clients must be able to reach them.",
        default_note="--listen-client-urls, with an address of this machine for 0.0.0.0",
    )
    initial_advertise_peer_urls: tuple[Url, ...] = _clustering(
        types.URLS,
        "This member's peer URLs to advertise to the rest of the cluster.",
        default_note="--listen-peer-urls, with an address of this machine for 0.0.0.0",
    )
    initial_cluster: InitialCluster = _clustering(
        types.CLUSTER,
        "Initial members of the cluster, including this one, with their peer URLs. To join an existing cluster, list "
        "all its members and this one. Ignored after the first start.",
        default_note="<name>=<initial-advertise-peer-urls>",
    )
    initial_cluster_state: ClusterState = _clustering(
        _CLUSTER_STATE,
        "`new` to bootstrap a new cluster, `existing` to join one after `tkv member add`. Ignored after the first "
        "start.",
        default="new",
    )
    replica: bool = _clustering(
        types.BOOL,
        "Run as a replica: a learner that serves all requests and is not promoted. It answers reads and watches from "
        "its own copy of the data, and passes writes on to the leader. Add it with `tkv member add --replica` first.",
    )
    initial_cluster_token: str = _clustering(
        types.TEXT,
        "Token from which the cluster ID and member IDs are generated. Use a different token for each cluster.",
        default="etcd-cluster",
        takes_empty=True,  # in etcd, a cluster without a token has other IDs
    )
    discovery_srv: str = _clustering(
        types.DOMAIN,
        "DNS domain whose SRV records (_etcd-server-ssl._tcp and _etcd-server._tcp) list the initial members, instead "
        "of --initial-cluster. Ignored after the first start.",
    )
    discovery_srv_name: str = _clustering(
        types.SRV_NAME,
        "Suffix of the SRV names, for several clusters in one domain: `a` queries _etcd-server-ssl-a._tcp.",
    )
    discovery_token: str = _clustering(
        types.TOKEN,
        "Discovery token: the members of a new cluster find each other through the cluster at --discovery-endpoints, "
        "instead of by --initial-cluster. Before the first start, store the number of members in that cluster, in the "
        "key /_etcd/registry/TOKEN/_config/size. Ignored after the first start.",
    )
    discovery_endpoints: tuple[str, ...] = _clustering(
        types.ENDPOINTS, "Comma-separated client URLs of another cluster, for --discovery-token."
    )
    discovery_cacert: str = _clustering(
        types.PATH, "Path to the CA certificates for verifying --discovery-endpoints (PEM)."
    )
    discovery_cert: str = _clustering(types.PATH, "Path to the client certificate for --discovery-endpoints (PEM).")
    discovery_key: str = _clustering(types.PATH, "Path to the private key for --discovery-cert (PEM).")
    discovery_user: str = _clustering(
        types.TEXT, "User name for --discovery-endpoints, optionally with a password: NAME[:PASSWORD]."
    )
    discovery_password: str = _clustering(types.TEXT, "Password for --discovery-user.")
    discovery_insecure_transport: bool = _clustering(
        types.BOOL,
        "Use plain HTTP for --discovery-endpoints that have no scheme, unless --discovery-cert or --discovery-cacert "
        "is set.",
        default="true",
    )
    discovery_insecure_skip_tls_verify: bool = _clustering(
        types.BOOL,
        "Do not verify the certificates of --discovery-endpoints. This allows man-in-the-middle attacks.",
    )
    discovery_request_timeout_s: float = _clustering(
        types.DURATION, "Timeout for requests to --discovery-endpoints; 0 means the default.", default="5s"
    )
    discovery_dial_timeout_s: float = _clustering(
        types.DURATION, "Timeout for connecting to --discovery-endpoints; 0 means the default.", default="2s"
    )
    discovery_keepalive_time_s: float = _clustering(
        types.DURATION, "Idle time before --discovery-endpoints are pinged; at least 10s.", default="10s"
    )
    discovery_keepalive_timeout_s: float = _clustering(
        types.DURATION, "Time to wait for a response to a ping before reconnecting; 0 means the default.", default="6s"
    )
    strict_reconfig_check: bool = _clustering(
        types.BOOL, "Reject membership changes that would cause quorum loss.", default="true"
    )
    pre_vote: bool = _clustering(
        types.BOOL,
        "Run a pre-vote phase before each election, so that a member returning from a partition does not disrupt the "
        "leader.",
        default="true",
    )
    initial_corrupt_check: bool = _clustering(
        types.BOOL,
        "Compare this member's data with its peers' before serving clients.",
        flag="experimental-initial-corrupt-check",
    )
    corrupt_check_time_s: float = _clustering(
        types.DURATION,
        "Interval between checks that all members have the same data; 0 disables the checks.",
        default="0s",
        alias="corrupt-check-time",
        flag="experimental-corrupt-check-time",
    )
    compact_hash_check: bool = _clustering(
        types.BOOL,
        "Let the leader compare the hashes that all members compute at each compaction. This is cheaper than "
        "--corrupt-check-time. Set this option on all members.",
        alias="compact-hash-check-enabled",
        flag="experimental-compact-hash-check-enabled",
    )
    compact_hash_check_time_s: float = _clustering(
        types.DURATION,
        "Interval between comparisons of compaction hashes.",
        default="1m",
        alias="experimental-compact-hash-check-time",
    )
    max_learners: int = _limits(
        types.integer("N", "members", 0, 2**63 - 1),
        "Maximum number of learners in the cluster, including replicas. Must be the same on all members.",
        default="1",
        alias="experimental-max-learners",
    )
    max_txn_ops: int = _limits(
        types.integer("N", "operations", 0, _MAX_UINT),
        "Maximum number of operations in each part of a transaction (compare, success, failure); 0 allows none.",
        default="128",
    )
    max_request_bytes: int = _limits(types.SIZE, "Maximum size of a client request.", default="1572864")
    max_concurrent_streams: int = _limits(
        types.integer("N", "streams", 0, 2**32 - 1),
        "Maximum number of concurrent streams on each HTTP/2 connection; 0 means the default.",
        default="4294967295",
    )
    quota_backend_bytes: int = _limits(
        types.QUOTA,
        "Maximum size of the database. A larger database raises the NOSPACE alarm, and puts are rejected until the "
        "alarm is disarmed. 0 means 2 GiB; a negative number disables the limit.",
        default="0",
    )
    value_cache_bytes: int = _limits(
        types.SIZE, "Maximum memory for cached values. Other values are read from the database.", default="512MiB"
    )
    busy_poll_s: float = _limits(
        types.DURATION,
        "While requests follow each other this closely, look for the next one instead of sleeping. That speeds up "
        "sequential clients, but can keep a core busy. 0 turns it off, which is better with a CPU quota of less than "
        "one core. At most 1ms is used.",
        default="250us",
    )
    enable_lease_checkpoint: bool = _limits(
        types.BOOL,
        "Replicate the remaining TTL of leases every five minutes, so that a new leader does not reset it to the full "
        "TTL.",
        flag="experimental-enable-lease-checkpoint",
    )
    auto_compaction_mode: CompactionMode = _limits(
        _COMPACTION_MODE,
        "Unit of --auto-compaction-retention: a duration (`periodic`) or a number of revisions (`revision`).",
        default="periodic",
    )
    # seconds, or revisions; 0 is off
    auto_compaction_retention: float = _limits(
        types.RETENTION,
        "How much history to keep: a duration such as 30m, a number of hours, or a number of revisions. Older values "
        "can no longer be read or restored. 0 disables auto compaction and keeps all history.",
        default="0",
    )
    grpc_keepalive_min_time_s: float = _limits(
        types.DURATION_OR_ZERO,
        "Minimum interval between a client's pings; 0 means 5m. As in etcd, only enforced on plaintext connections.",
        default="5s",
    )
    grpc_keepalive_interval_s: float = _limits(
        types.DURATION_OR_ZERO, "Idle time before the server pings a client; 0 disables pings.", default="2h"
    )
    grpc_keepalive_timeout_s: float = _limits(
        types.DURATION_OR_ZERO,
        "Time to wait for a response to a ping before closing the connection; 0 disables pings.",
        default="20s",
    )
    allow_plaintext: bool = _certificates(
        types.BOOL,
        "Accept http:// URLs from --discovery-srv even if this member uses https:// itself. URLs in options are always "
        "accepted.",
    )
    cert_file: str = _certificates(types.PATH, "Path to the TLS certificate for client URLs (PEM).")
    key_file: str = _certificates(types.PATH, "Path to the private key for --cert-file (PEM).")
    trusted_ca_file: str = _certificates(
        types.PATH,
        "Path to the CA certificates for verifying client certificates (PEM). If set, clients must present a "
        "certificate.",
    )
    client_cert_auth: bool = _certificates(
        types.BOOL,
        "Use the common name (CN) of a client's certificate as the user name. Clients must present a certificate "
        "signed by --trusted-ca-file or, if the member creates its own certificates, by its CA.",
    )
    auto_tls: bool = _certificates(
        types.BOOL,
        "Accept clients without a certificate if the member generates its own certificates.",
    )
    client_crl_file: str = _certificates(types.PATH, "Path to a list of revoked client certificates (CRL, PEM or DER).")
    client_cert_allowed_cn: tuple[str, ...] = _certificates(
        types.NAMES, "Comma-separated list of common names (CN) allowed in client certificates."
    )
    client_cert_allowed_hostname: tuple[str, ...] = _certificates(
        types.NAMES,
        "Comma-separated list of host names and IP addresses. A client certificate must be valid for one of them.",
    )
    peer_cert_file: str = _certificates(types.PATH, "Path to the TLS certificate for peer URLs (PEM).")
    peer_key_file: str = _certificates(types.PATH, "Path to the private key for --peer-cert-file (PEM).")
    peer_trusted_ca_file: str = _certificates(
        types.PATH,
        "Path to the CA certificates for verifying peer certificates (PEM). If set, peers must present a certificate.",
    )
    peer_client_cert_auth: bool = _certificates(
        types.BOOL, "Require peers to present a certificate signed by --peer-trusted-ca-file."
    )
    peer_skip_client_san_verification: bool = _certificates(
        types.BOOL,
        "Accept peers whose certificate does not contain their address.",
        alias="experimental-peer-skip-client-san-verification",
    )
    peer_client_cert_file: str = _certificates(
        types.PATH, "Path to the certificate for connections to other members (PEM).", default_note="--peer-cert-file"
    )
    peer_client_key_file: str = _certificates(
        types.PATH, "Path to the private key for --peer-client-cert-file (PEM).", default_note="--peer-key-file"
    )
    peer_auto_tls: bool = _certificates(
        types.BOOL,
        "Encrypt peer traffic with self-signed certificates, which are not verified. This allows man-in-the-middle "
        "attacks.",
    )
    peer_crl_file: str = _certificates(types.PATH, "Path to a list of revoked peer certificates (CRL, PEM or DER).")
    peer_cert_allowed_cn: tuple[str, ...] = _certificates(
        types.NAMES, "Comma-separated list of common names (CN) allowed in peer certificates."
    )
    peer_cert_allowed_hostname: tuple[str, ...] = _certificates(
        types.NAMES,
        "Comma-separated list of host names and IP addresses. A peer certificate must be valid for one of them.",
    )
    cipher_suites: str = _certificates(
        types.CIPHERS,
        "Comma-separated list of TLS 1.2 cipher suites, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256. By default, "
        "OpenSSL chooses. The suites of TLS 1.3 are always available, and those with RC4 or 3DES never are.",
    )
    tls_min_version: TLSVersion = _certificates(
        _TLS_VERSION, "Minimum TLS version for clients and peers.", default="TLS1.2"
    )
    tls_max_version: TLSVersion = _certificates(
        _TLS_VERSION, "Maximum TLS version for clients and peers.", default="TLS1.3"
    )
    extra_cert_hosts: tuple[str, ...] = _certificates(
        types.NAMES,
        "Comma-separated list of more host names and IP addresses for generated certificates, such as a load "
        "balancer's. They are not advertised.",
    )
    self_signed_cert_validity: int = _certificates(
        types.integer("N", "years", 0, _MAX_UINT),
        "Validity period of generated certificates, in years, at most 100; 0 means the default.",
        default="1",
    )
    auth_token: str = _users(
        types.TEXT,
        "Type of authentication tokens: simple, or jwt with its settings, such as "
        "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=10m. The public key may be in a certificate.",
        default="simple",
    )
    auth_token_ttl_s: int = _users(
        types.integer("S", "seconds", 0, _MAX_UINT),
        "Time after which an unused simple token expires, in seconds; 0 means the default.",
        default="300",
    )
    bcrypt_cost: int = _users(
        types.integer("N", "powers of two", 0, _MAX_UINT),
        "Cost of password hashing: the base-2 logarithm of the number of rounds, from 4 to 31. Other numbers mean "
        "the default.",
        default="10",
    )
    audit_log: str = _users(
        types.PATH,
        "Path to the audit log, or - for standard output. It gets one line of JSON for each change, login and denied "
        "request, and never contains values or passwords.",
    )
    # a LogLevel, whose constants have no static type
    log_level: Any = _monitoring(_LOG_LEVEL, "Minimum log level.", default="info")
    log_outputs: tuple[str, ...] = _monitoring(
        types.PATHS,
        "Comma-separated list of stderr, stdout, systemd/journal and file paths. Ignored under twistd, which has "
        "--logfile.",
        default="stderr",
    )
    log_format: str = _monitoring(
        types.choice({name: name for name in ("console", JSON)}),
        "Log format: plain text (`console`), or one line of JSON per event with etcd's field names (`json`).",
        default="console",
    )
    enable_log_rotation: bool = _monitoring(
        types.BOOL, "Rotate log files by size. Otherwise log files are only rotated on SIGHUP."
    )
    log_rotation_config_json: types.Rotation = _monitoring(
        types.ROTATION,
        "Size in MB at which a log file is rotated, and number of old files to keep; 0 keeps all. etcd's other "
        "settings are ignored.",
        default='{"maxsize": 100, "maxbackups": 0}',
    )
    metrics: str = _monitoring(
        types.ValueType(f"basic|{EXTENSIVE}", "any text", str),
        "Level of detail of the exported metrics. `extensive` adds latency histograms of gRPC calls, which cost some "
        "CPU time.",
        default="basic",
    )
    listen_metrics_urls: tuple[Url, ...] = _monitoring(
        types.LISTEN_URLS,
        "Additional URLs for /metrics, /health, /livez and /readyz, over HTTP/1.1. https:// URLs use the certificate "
        "of the client URLs.",
    )
    backup_dir: str = _backups(
        types.PATH,
        "Path to an existing directory for automatic backups, preferably on another machine, or s3://BUCKET/PREFIX. "
        "Between backups, the changes go there every 10s. You can set this option on all members: members that share "
        "a directory write only one backup per interval between them.",
    )
    backup_every_s: float = _backups(
        types.DURATION,
        "Interval between backups, at least 1s. If a day is a multiple of the interval, backups are aligned to "
        "midnight UTC.",
        default="1h",
    )
    backup_keep: types.Retention = _backups(
        types.BACKUP_KEEP,
        "Number of backups to keep in --backup-dir. A list such as 24,48h,7d,4w also keeps the last backup of each of "
        "48 hours, 7 days and 4 weeks. Older backups are deleted after each backup.",
        default="24",
    )
    force_new_cluster: bool = _unsafe(
        types.BOOL,
        "Recover from a permanent loss of quorum: remove all other members and start a new cluster with this member's "
        "data.",
    )
    unsafe_no_fsync: bool = _unsafe(
        types.BOOL,
        "Disable fsync. A power failure can lose acknowledged writes and corrupt the log. Has no effect with "
        "--log-in-storage.",
    )

    config_file: str = field(default="", compare=False)  # no option; for commands in messages

    @property
    def all_client_urls(self) -> tuple[Url, ...]:
        """All URLs that use the certificate for clients."""
        return self.listen_client_urls + self.listen_client_http_urls + self.listen_metrics_urls

    @property
    def makes_client_certificates(self) -> bool:
        """Whether the member creates its own certificates for client URLs."""
        given = self.cert_file or self.key_file or self.trusted_ca_file
        return not given and any(url.secure for url in self.all_client_urls)

    @property
    def makes_peer_certificates(self) -> bool:
        """Whether the member creates its own certificates for peer URLs."""
        given = self.peer_cert_file or self.peer_key_file or self.peer_trusted_ca_file or self.peer_client_cert_auth
        return not given and any(url.secure for url in self.listen_peer_urls)

    @property
    def has_others(self) -> bool:
        """Whether the options describe a cluster of several members."""
        joins = self.initial_cluster_state is ClusterState.EXISTING
        return joins or bool(self.discovery_srv or self.discovery_token) or len(self.initial_cluster) > 1

    @property
    def shares_peer_port(self) -> bool:
        """Whether other processes may listen on the peer port. Replicas would receive each other's messages."""
        return self.socket_reuse_port and not self.replica

    @property
    def wal_directory(self) -> Path:
        """Where the member keeps its write-ahead log."""
        return Path(self.wal_dir or self.data_dir) / "wal"

    @property
    def own_certificates_directory(self) -> Path:
        """Where the member keeps the certificates that it creates."""
        return self.data_dir / "pki"


OPTION_OF_FIELD: Mapping[str, Option] = {
    declared.name: Option(**{"flag": re.sub("_m?s$", "", declared.name).replace("_", "-"), **declared.metadata})
    for declared in fields(Config)
    if declared.metadata
}
OPTIONS: Mapping[str, Option] = {option.flag: option for option in OPTION_OF_FIELD.values()}

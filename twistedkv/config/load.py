"""Build a :class:`Config` from flags, environment and file, and check it.

Unlike etcd, a flag silently overrides an environment variable, and a configuration file does not disable the other
sources.
"""

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from ssl import TLSVersion
from typing import Any, Final, NoReturn

from twisted.logger import Logger

from twistedkv.config import types
from twistedkv.config.addresses import address_towards, is_own, is_wildcard, reachable
from twistedkv.config.files import read_file
from twistedkv.config.gates import gate_states, open_gates
from twistedkv.config.invitations import JoinRecord, urls_at
from twistedkv.config.memory import read_memory_limit
from twistedkv.config.options import EXTENSIVE, OPTION_OF_FIELD, OPTIONS, CompactionMode, Config
from twistedkv.config.sources import DEFAULT_PREFIX, ConfigError, Options, RawSetting, gather, one_line
from twistedkv.config.unused import UNUSED
from twistedkv.config.urls import InitialCluster, MemberURL, parse_url

DEFAULT_QUOTA_BYTES = 2 << 30  # etcd server/storage/quota.go: DefaultQuotaBytes
_MIN_PROGRESS_INTERVAL_S = 0.1  # etcd server/etcdserver/api/v3rpc/watch.go
_BCRYPT_COSTS = range(4, 32)  # etcd server/auth/store.go, NewAuthStore
_MAX_CERTIFICATE_YEARS = 100

# All accepted options: our own, and those of etcd that have no effect.
KNOWN: Final[Options] = {**OPTIONS, **UNUSED}

_GATES: Final = OPTION_OF_FIELD["feature_gates"]
_ZERO_IS_DEFAULT: Final = (
    *("snapshot_count", "snapshot_catchup_entries"),  # etcd server/etcdserver/server.go, NewServer
    "watch_progress_interval_s",  # api/v3rpc/watch.go
    *("auth_token_ttl_s", "self_signed_cert_validity"),  # auth/simple_token.go, embed/config.go
    "max_concurrent_streams",  # grpc-go, MaxConcurrentStreams
    *("discovery_request_timeout_s", "discovery_dial_timeout_s", "discovery_keepalive_timeout_s"),
)
# If one of these is set, the default URLs use TLS, whatever the advertised URLs are.
_CLIENT_TLS: Final = ("cert_file", "key_file", "trusted_ca_file", "client_cert_auth", "auto_tls")
_PEER_TLS: Final = tuple(f"peer_{name}" for name in _CLIENT_TLS)
_CHOOSE_CLUSTER: Final = ("initial-cluster", "initial-cluster-state", "discovery-srv", "discovery-token", "import-etcd")
_NOT_WITH_JOIN: Final = (
    *("initial-cluster", "discovery-srv", "discovery-token", "import-etcd", "standby"),
    *("cert-file", "trusted-ca-file", "auto-tls", "peer-cert-file", "peer-trusted-ca-file", "peer-auto-tls"),
)

_log = Logger()


def load_config(flags: Mapping[str, str], environment: Mapping[str, str]) -> Config:
    """Build the configuration from ``flags``, ``environment`` and the configuration file that they name.

    Args:
        flags: values by flag, without dashes. An unknown flag is ignored with a ``RuntimeWarning``.
        environment: all variables of the process.

    Raises:
        ConfigError: a value is invalid, or the file has an unknown option.
    """
    gathered = gather(KNOWN, flags, environment, read_file)
    settings = _without_empty(gathered)
    if gates := settings.get(_GATES.flag):
        settings = open_gates(_parse(_GATES.kind, gates), gates.source, settings)
    _explain_unused(settings)
    rotates = "enable-log-rotation" in settings and _parse(types.BOOL, settings["enable-log-rotation"])
    # Without log rotation, etcd does not parse this option.
    if not rotates and (rotation := settings.pop("log-rotation-config-json", None)):
        _log.warn("{source} has no effect without --enable-log-rotation", source=rotation.source)
    config = _resolve(_with_address(_with_invitation(settings)))
    if config.join and "replica" in settings and not config.replica:
        config = replace(config, join=replace(config.join, wants_vote=True))
    # Earlier images named their volume by a flag, which overrode the variables and the file.
    volume = environment.get(f"{DEFAULT_PREFIX}DATA_DIR")
    if volume and "data-dir" not in flags and _has_data(volume) and not _has_data(config.data_dir):
        raise ConfigError(f"{volume} has data, but {config.data_dir} would be used: choose one with --data-dir")
    return config if config.join else _with_empty_join(config, gathered, environment)


def _with_empty_join(config: Config, gathered: Mapping[str, RawSetting], environment: Mapping[str, str]) -> Config:
    """Keep a new member from starting its own cluster because the command or the secret with its token has failed."""
    variable = next((name for name in ("TWISTEDKV_JOIN", "ETCD_JOIN") if environment.get(name) == ""), "")
    source = gathered["join"].source if "join" in gathered else variable
    is_chosen = config.standby or any(flag in gathered and gathered[flag].text for flag in _CHOOSE_CLUSTER)
    if not source or is_chosen or config.force_new_cluster or os.path.exists(config.wal_directory):
        return config
    refusal = (
        f"{source} is empty: pass the token from `tkv member invite`; to start a new cluster, remove it or add "
        "--initial-cluster-state=new"
    )
    if not config.log_in_storage:
        raise ConfigError(refusal)
    return replace(config, refusal_if_new=refusal)


def _has_data(directory: str | Path) -> bool:
    return os.path.exists(Path(directory, "lock"))


def _without_empty(settings: Mapping[str, RawSetting]) -> dict[str, RawSetting]:
    """Remove empty values, which mean the default. Templates write them for options that are not set."""
    return {flag: setting for flag, setting in settings.items() if setting.text or KNOWN[flag].takes_empty}


def _with_invitation(given: Mapping[str, RawSetting]) -> Mapping[str, RawSetting]:
    """Add the defaults that follow from ``--join``."""
    if "join" not in given:
        return given
    token = _parse(types.INVITATION, given["join"])
    invitation, source = token.invitation, given["join"].source
    if not invitation.is_member:
        raise ConfigError(f"{source} has the invitation of a user: pass it to `tkv login`, or run `tkv member invite`")
    for flag in _NOT_WITH_JOIN:
        if flag in given and _parse(KNOWN[flag].kind, given[flag]):
            raise ConfigError(f"{source} and {given[flag].source} cannot be used together")
    given = {
        "name": RawSetting(invitation.name, source),
        **given,
        "initial-cluster-state": RawSetting("existing", source),
    }
    try:
        joined = JoinRecord.read(
            Path(given["data-dir"].text if "data-dir" in given else f"{given['name'].text}.twistedkv")
        )
    except ValueError as error:
        raise ConfigError(str(error)) from error
    if not joined and "force-new-cluster" in given and _parse(types.BOOL, given["force-new-cluster"]):
        raise ConfigError(f"{given['force-new-cluster'].source} needs the --data-dir with which this member has joined")
    if joined:
        defaults = {"address": joined.address, "max-learners": str(joined.max_learners)}
    elif "address" in given:
        defaults = {"address": ""}
    elif invitation.address and is_own(invitation.address):
        defaults = {"address": invitation.address}
    else:
        defaults = {"address": address_towards([*invitation.endpoints, *invitation.proxies])}
    if token.is_replica:  # Otherwise a replica whose line is in a file would become a voter.
        defaults["replica"] = "true"
    if not defaults["address"] and "address" not in given:
        raise ConfigError(
            f"this machine has no route to the cluster at {', '.join(invitation.endpoints)}, so --address has no "
            "default; check the network, or set --address"
        )
    return {**{flag: RawSetting(text, source) for flag, text in defaults.items()}, **given}


def _with_address(given: Mapping[str, RawSetting]) -> Mapping[str, RawSetting]:
    """Add the defaults that follow from ``--address``."""
    if "address" not in given:
        return given
    defaults = urls_at(_parse(types.ADDRESS, given["address"]))
    for listened, advertised in (
        ("listen-client-urls", "advertise-client-urls"),
        ("listen-peer-urls", "initial-advertise-peer-urls"),
    ):
        if listened in given:  # The URL to listen on may have another port.
            urls = [url for url in _parse(KNOWN[listened].kind, given[listened]) if not url.is_socket]
            host = parse_url(defaults[advertised]).host
            defaults[advertised] = ",".join(
                str(url._replace(host=host) if is_wildcard(url.host) else url) for url in urls
            )
    return {**{flag: RawSetting(text, given["address"].source) for flag, text in defaults.items()}, **given}


def _explain_unused(settings: Mapping[str, RawSetting]) -> None:
    """Warn about each option of etcd that is set but has no effect, and give the reason."""
    for flag in settings.keys() & UNUSED.keys():
        option = UNUSED[flag]
        value = _parse(option.kind, settings[flag])
        if not (option.default and value == option.kind.parse(option.default)):
            _log.warn("{source} {explanation}", source=settings[flag].source, explanation=option.help)


def _parse(kind: types.ValueType[Any], setting: RawSetting) -> Any:
    try:
        return kind.parse(setting.text)
    except ValueError as error:
        if kind.is_secret:
            raise ConfigError(f"{setting.source} cannot be used: {error}") from None
        reason = f" ({error})" if str(error) else ""
        raise ConfigError(
            one_line(f"{setting.source} is {setting.text!r}{reason}: expected {kind.expected}")
        ) from error


def _resolve(given: Mapping[str, RawSetting]) -> Config:
    """Parse all values, fill in the defaults that depend on other options, and check the result."""
    settings = {**{flag: RawSetting(option.default, f"--{flag}") for flag, option in OPTIONS.items()}, **given}
    values: dict[str, Any] = {}
    for name, option in OPTION_OF_FIELD.items():
        setting = settings[option.flag]
        is_unset = option.kind is types.BOOL and not setting.text  # Only --enable-v2 has no default of its type.
        values[name] = None if is_unset else _parse(option.kind, setting)
    by_flag = {option.flag: values[name] for name, option in OPTION_OF_FIELD.items()}
    values["feature_gates"] = gate_states(values["feature_gates"], by_flag)
    named = Path(f"{values['name']}.twistedkv")
    if settings["data-dir"].source.startswith(DEFAULT_PREFIX) and os.path.isdir(named):
        # Earlier images put the data there if the container had arguments.
        if _has_data(values["data_dir"]):
            raise ConfigError(f"both {values['data_dir']} and {named.absolute()} have data: choose one with --data-dir")
        values["data_dir"] = named
    values["has_default_data_dir"] = not values["data_dir"] or settings["data-dir"].source.startswith(DEFAULT_PREFIX)
    values["data_dir"] = Path(values["data_dir"] or named)
    values["storage"] = values["storage"] or f"sqlite:///{values['data_dir']}/twistedkv.db"
    values["quota_backend_bytes"] = values["quota_backend_bytes"] or DEFAULT_QUOTA_BYTES
    memory = values["memory"] = read_memory_limit()
    if "value-cache-bytes" not in given:
        cache_bytes = min(values["value_cache_bytes"], memory.cache_bytes(used_bytes=0))
        values["value_cache_bytes"] = values["chosen_cache_bytes"] = cache_bytes
    for name in _ZERO_IS_DEFAULT:
        option = OPTION_OF_FIELD[name]
        values[name] = values[name] or option.kind.parse(option.default)
    values["watch_progress_interval_s"] = max(values["watch_progress_interval_s"], _MIN_PROGRESS_INTERVAL_S)
    _replace_unusable(values, settings)
    own_urls = values["initial_advertise_peer_urls"] or values["initial_cluster"].get(values["name"], ())
    for advertised, listened, urls, secured_by in (
        ("advertise_client_urls", "listen_client_urls", values["advertise_client_urls"], _CLIENT_TLS),
        ("initial_advertise_peer_urls", "listen_peer_urls", own_urls, _PEER_TLS),
    ):
        if listened.replace("_", "-") not in given and not any(values[name] for name in secured_by):
            values[listened] = _as_advertised(values[listened], urls)
        values[advertised] = values[advertised] or reachable(values[listened])
    if not values["initial_cluster"] and not values["discovery_srv"] and not values["discovery_token"]:
        values["initial_cluster"] = InitialCluster({values["name"]: values["initial_advertise_peer_urls"]})
    retention = types.PERIOD if values["auto_compaction_mode"] is CompactionMode.PERIODIC else types.REVISIONS
    values["auto_compaction_retention"] = _parse(retention, settings["auto-compaction-retention"])
    config = Config(**values, config_file=next((setting.file for setting in given.values() if setting.file), ""))
    _Checks(config, settings).run()
    _compare_schemes("--advertise-client-urls", config.advertise_client_urls, config.listen_client_urls)
    _compare_schemes("--initial-advertise-peer-urls", config.initial_advertise_peer_urls, config.listen_peer_urls)
    return config


def _replace_unusable(values: dict[str, Any], settings: Mapping[str, RawSetting]) -> None:
    """Replace the values that etcd accepts, but does not use as they are written, and warn about each."""

    def use(name: str, text: str, reason: str) -> None:
        option = OPTION_OF_FIELD[name]
        values[name] = option.kind.parse(text)
        _log.warn("{source} {reason}; using {text}", source=settings[option.flag].source, reason=reason, text=text)

    if values["bcrypt_cost"] not in _BCRYPT_COSTS:
        use("bcrypt_cost", OPTIONS["bcrypt-cost"].default, "is not from 4 to 31")
    if values["self_signed_cert_validity"] > _MAX_CERTIFICATE_YEARS:  # In etcd, a long period overflows.
        use("self_signed_cert_validity", str(_MAX_CERTIFICATE_YEARS), "is too many years")
    if values["metrics"] not in ("basic", EXTENSIVE):
        use("metrics", "basic", f"is neither basic nor {EXTENSIVE}")
    if ignored := ", ".join(values["log_rotation_config_json"].ignored):
        source = settings["log-rotation-config-json"].source
        _log.warn("{source} has settings that have no effect: {names}", source=source, names=ignored)
    suites = settings["cipher-suites"]
    if fixed := sorted(types.FIXED_CIPHERS.intersection(types.parse_names(suites.text))):
        _log.warn("{source} has suites that have no effect: {names}", source=suites.source, names=", ".join(fixed))
        if not values["cipher_suites"]:  # OpenSSL's default would allow suites that the list excludes
            use("tls_min_version", "TLS1.3", f"cannot be TLS1.2, for which {suites.source} leaves no suite")


def _as_advertised(default: tuple[MemberURL, ...], advertised: Iterable[MemberURL]) -> tuple[MemberURL, ...]:
    """The default URLs to listen on, with the scheme of the advertised ones if they have only one."""
    schemes = {url.scheme for url in advertised if not url.is_socket}
    return tuple(url._replace(scheme=min(schemes)) for url in default) if len(schemes) == 1 else default


def _compare_schemes(flag: str, advertised: Iterable[MemberURL], listened: Iterable[MemberURL]) -> None:
    """Warn about advertised URLs with TLS on a port without it, or the other way round."""
    for url in advertised:
        schemes = {listener.scheme for listener in listened if listener.port == url.port and not listener.is_socket}
        if schemes and not url.is_socket and url.scheme not in schemes:
            _log.warn(
                "{flag} has {url}, but this member serves only {scheme} on port {port}: clients that use its "
                "address from the member list cannot connect, unless a proxy adds or removes TLS",
                flag=flag,
                url=str(url),
                scheme=", ".join(schemes),
                port=url.port,
            )


class _Checks:
    """Checks that the options fit together.

    Those that only matter at the first start are checked by :mod:`twistedkv.server.bootstrap.firststart`.
    """

    def __init__(self, config: Config, settings: Mapping[str, RawSetting]) -> None:
        self._config = config
        self._settings = settings

    def run(self) -> None:
        """Run all checks.

        Raises:
            ConfigError: two options contradict each other, or one requires another that is not set.
        """
        config = self._config
        for flag in ("listen-client-urls", "listen-peer-urls"):
            if not self._value(flag):
                self._fail(flag, "requires at least one URL such as https://127.0.0.1:2379")
        minimum = 5 * config.heartbeat_interval_ms  # etcd server/embed/config.go, Validate
        if config.election_timeout_ms < minimum:
            self._fail("election-timeout", f"must be at least {minimum}, five times the heartbeat interval")
        if not config.compact_hash_check_time_s:  # As in etcd, this is required even if the check is disabled.
            self._fail("compact-hash-check-time", "must be above 0")
        if config.backup_every_s < 1:
            self._fail("backup-every", "must be at least 1s")
        if "://" in config.backup_dir:
            if not re.fullmatch(r"s3://[\w.-]+(/.*)?", config.backup_dir):
                self._fail("backup-dir", "must be a directory or s3://BUCKET/PREFIX")
            if find_spec("boto3") is None:
                self._fail("backup-dir", "needs boto3 for a bucket; install it with: pip install 'twistedkv[s3]'")
        self._exclude("initial-cluster", "discovery-srv", "discovery-token")
        self._require_both("discovery-token", "discovery-endpoints")
        if config.discovery_srv_name and not config.discovery_srv:
            self._warn("discovery-srv-name", "has no effect without --discovery-srv")
        if not config.max_txn_ops:
            self._warn("max-txn-ops", "is 0: as in etcd, all transactions with operations are rejected")
        self._require("standby", "log-in-storage")
        self._exclude("encryption-key-file", "encryption-key-command")
        self._exclude("replica", "force-new-cluster")
        self._require_both("peer-client-cert-file", "peer-client-key-file")
        makes_own = config.makes_client_certificates and not config.auto_tls
        self._check_cert_auth("client-cert-auth", "trusted-ca-file", config.all_client_urls, makes_own)
        self._check_cert_auth("workload-ca-file", "trusted-ca-file", config.all_client_urls, makes_own)
        self._check_cert_auth("peer-client-cert-auth", "peer-trusted-ca-file", config.listen_peer_urls, makes_own=False)
        self._check_certificates("", config.all_client_urls)
        self._check_certificates("peer-", config.listen_peer_urls)
        self._check_allowed_names("client", "trusted-ca-file", config.listen_client_urls, makes_own)
        makes_own = config.makes_peer_certificates and not config.peer_auto_tls
        self._check_allowed_names("peer", "peer-trusted-ca-file", config.listen_peer_urls, makes_own)
        if config.tls_min_version > config.tls_max_version:
            self._fail("tls-max-version", "must not be below --tls-min-version")
        if config.cipher_suites and config.tls_min_version == TLSVersion.TLSv1_3:
            self._fail("cipher-suites", "requires TLS 1.2, but --tls-min-version is TLS1.3")

    def _check_cert_auth(self, flag: str, authorities: str, urls: Iterable[MemberURL], makes_own: bool) -> None:
        """Require a CA for client certificates. etcd would trust the system's CAs, which sign for anyone."""
        if self._value(flag) and not any(url.secure for url in urls):
            self._warn(flag, "has no effect without https:// URLs: connections need no certificate")
        elif not makes_own:
            self._require(flag, authorities)

    def _check_certificates(self, prefix: str, urls: Iterable[MemberURL]) -> None:
        """Check the options for certificates. Source: etcd ``client/pkg/transport/listener.go``."""
        self._require_both(f"{prefix}cert-file", f"{prefix}key-file")
        if any(url.secure for url in urls):
            self._require(f"{prefix}trusted-ca-file", f"{prefix}cert-file")

    def _check_allowed_names(self, side: str, authorities: str, urls: Iterable[MemberURL], makes_own: bool) -> None:
        """Check that at most one of the two rules is set (as etcd does), and that there are certificates to check."""
        rules = (f"{side}-cert-allowed-cn", f"{side}-cert-allowed-hostname")
        self._exclude(*rules)
        for flag in filter(self._value, rules):
            if not all(url.secure for url in urls):
                self._fail(flag, f"requires https:// in --listen-{side}-urls")
            if not makes_own:
                self._require(flag, authorities)

    def _value(self, flag: str) -> Any:
        return getattr(self._config, flag.replace("-", "_"))

    def _warn(self, flag: str, reason: str) -> None:
        _log.warn("{source} {reason}", source=self._settings[flag].source, reason=reason)

    def _fail(self, flag: str, reason: str) -> NoReturn:
        raise ConfigError(f"{self._settings[flag].source} {reason}")

    def _require(self, flag: str, other: str) -> None:
        if self._value(flag) and not self._value(other):
            self._fail(flag, f"requires --{other}")

    def _require_both(self, flag: str, other: str) -> None:
        self._require(flag, other)
        self._require(other, flag)

    def _exclude(self, *flags: str) -> None:
        given = [self._settings[flag].source for flag in flags if self._value(flag)]
        if len(given) > 1:
            raise ConfigError(f"{' and '.join(given)} cannot be used together")

"""etcd's own way to configure a member: its YAML file, its feature gates, and flags without meaning here."""

import contextlib
from dataclasses import replace
from pathlib import Path
from ssl import PROTOCOL_TLS_SERVER, SSLContext, TLSVersion

from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import LogLevel
from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from tests.support.selection import slow
from tools.etcdflaglist import ETCD_FLAGS
from twistedkv.config.gates import GATES
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import Config
from twistedkv.config.sources import FILE_FLAGS, ConfigError, parse_flags
from twistedkv.config.types import BOOL
from twistedkv.config.unused import UNUSED

_CHECK = "CompactHashCheck"
_PLAIN = "listen-client-urls: http://127.0.0.1:1\nlisten-peer-urls: http://127.0.0.1:2\n"
# Files with which etcd starts: the text, a field, its value, and the number of warnings.
_TAKEN = (
    ("quota-backend-bytes: 8.589934592e+09", "quota_backend_bytes", 8 << 30, 0),
    *(
        (f"snapshot-count: {text}", "snapshot_count", 10000, 0)
        for text in ("1e4", "10000.0", "10_000", "!!int '10000'")
    ),
    ("snapshot-count: 09", "snapshot_count", 9, 0),
    ("snapshot-count: 010", "snapshot_count", 8, 0),
    ("snapshot-count: 18446744073709551615", "snapshot_count", 2**64 - 1, 0),
    ("grpc-keepalive-timeout: 5e9", "grpc_keepalive_timeout_s", 5, 0),
    ("grpc-keepalive-interval: -1", "grpc_keepalive_interval_s", 0, 0),
    ("watch-progress-notify-interval: -1", "watch_progress_interval_s", 600, 0),
    ("auto-compaction-retention: '+1'", "auto_compaction_retention", 3600, 0),
    ("socket-options: {reuse-port: y}", "socket_reuse_port", True, 0),
    *((f"pre-vote:{text}", "pre_vote", False, 0) for text in (" N", " Off", "\tfalse\t# c", " !!bool 'no'", " n\n---")),
    ("pre-vote: false\n---\npre-vote: true", "pre_vote", False, 1),
    ("<<: [{name: a, pre-vote: n}, {name: b}]", "name", "a", 0),
    ("name: a\n<<: {name: b}", "name", "a", 0),
    ("max-txn-ops: &a 5\nmax-learners: &a 6\nsnapshot-count: *a", "snapshot_count", 6, 0),
    *(
        (f"initial-cluster-token: {text}", "initial_cluster_token", text, 0)
        for text in ("2024-01-02", "2024-13-45", "1:30", "=")
    ),
    *((f"name: {text}", "name", "010", 0) for text in ("!!binary MDEw", "!foo 010", "!!str 010", "'010'")),
    ("name: my node", "name", "my node", 0),
    ("auth-token-ttl: 0", "auth_token_ttl_s", 300, 0),
    ("auth-token-ttl: 9e9", "auth_token_ttl_s", 9 * 10**9, 0),
    *((f"bcrypt-cost: {cost}", "bcrypt_cost", 10, 1) for cost in (0, 3, 32)),
    ("max-concurrent-streams: 0", "max_concurrent_streams", 2**32 - 1, 0),
    ("max-txn-ops: 0", "max_txn_ops", 0, 1),
    ("max-txn-ops: 4294967295", "max_txn_ops", 2**32 - 1, 0),
    ("max-learners: 1e10", "max_learners", 10**10, 0),
    ("self-signed-cert-validity: 0", "self_signed_cert_validity", 1, 0),
    ("self-signed-cert-validity: 1000", "self_signed_cert_validity", 100, 1),
    ("log-level: dpanic", "log_level", LogLevel.critical, 0),
    ("log-level: warning", "log_level", LogLevel.warn, 0),
    ("log-rotation-config-json: nonsense", "enable_log_rotation", False, 1),
    ("metrics: Extensive", "metrics", "basic", 1),
    ("cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256]", "cipher_suites", "ECDHE-RSA-AES128-SHA256", 0),
    ("cipher-suites: [TLS_RSA_WITH_3DES_EDE_CBC_SHA, TLS_RSA_WITH_AES_128_CBC_SHA]", "cipher_suites", "AES128-SHA", 1),
    ("cipher-suites: [TLS_AES_128_GCM_SHA256]", "tls_min_version", TLSVersion.TLSv1_3, 2),
    (_PLAIN + "client-transport-security: {client-cert-auth: true}", "client_cert_auth", True, 1),
    (_PLAIN + "peer-transport-security: {client-cert-auth: true}", "peer_client_cert_auth", True, 1),
    ("client-transport-security: {skip-client-san-verification: true}", "peer_skip_client_san_verification", False, 1),
    ("grpc-additional-server-options: []", "name", "default", 0),
    ("discovery-srv-name: a", "discovery_srv", "", 1),
)


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.warnings = logged_warnings(self)

    def load(self, *arguments: str) -> Config:
        return load_config(parse_flags(KNOWN, arguments), {})

    def refusal(self, *arguments: str) -> str:
        return str(self.assertRaises(ConfigError, self.load, *arguments))


class FileTests(_Case):
    def load_file(self, text: str) -> Config:
        path = Path(self.mktemp())
        path.write_text(text)
        return self.load(f"--config-file={path}")

    def refuse_file(self, text: str) -> str:
        return str(self.assertRaises(ConfigError, self.load_file, text))

    def test_groups(self) -> None:
        """The certificates of clients and peers are in groups of their own."""
        config = self.load_file("""
name: infra
data-dir:
client-transport-security:
  cert-file: a.crt
  key-file: a.key
  client-cert-auth: true
  trusted-ca-file: ca.crt
peer-transport-security: {cert-file: b.crt, key-file: b.key, trusted-ca-file: ca.crt, allowed-cn: [x, y]}
socket-options:
discovery-config:
  token: x
  client:
    endpoints: ["a:1", "b:1"]
    dial-timeout: 3000000000
    secure: {cacert: ca.crt, insecure-skip-tls-verify: true}
""")
        self.assertEqual((config.discovery_dial_timeout_s, config.discovery_insecure_skip_tls_verify), (3, True))
        self.assertEqual((config.discovery_endpoints, config.discovery_cacert), (("a:1", "b:1"), "ca.crt"))
        self.assertEqual((config.name, config.cert_file, config.peer_cert_file), ("infra", "a.crt", "b.crt"))
        self.assertEqual((config.client_cert_auth, config.peer_client_cert_auth), (True, False))
        self.assertEqual(config.peer_cert_allowed_cn, ("x", "y"))
        self.assertEqual(str(config.data_dir), "infra.twistedkv")
        self.assertEqual(self.warnings, [])

    def test_durations(self) -> None:
        """A number is a duration in nanoseconds, or in milliseconds where the flag has that unit."""
        config = self.load_file(
            "grpc-keepalive-interval: 1500000000\ngrpc-keepalive-timeout: 5s\nheartbeat-interval: 50"
        )
        self.assertEqual((config.grpc_keepalive_interval_s, config.grpc_keepalive_timeout_s), (1.5, 5))
        self.assertEqual(config.heartbeat_interval_ms, 50)

    def test_values_that_etcd_takes(self) -> None:
        """Values mean what they mean in etcd; those that are not used as they are written are logged."""
        for text, name, value, warnings in _TAKEN:
            self.warnings.clear()
            config = self.load_file(text)
            self.assertEqual((getattr(config, name), len(self.warnings)), (value, warnings), text)
            SSLContext(PROTOCOL_TLS_SERVER).set_ciphers(config.cipher_suites or "DEFAULT")

    def test_text_stays_text(self) -> None:
        """An option that takes text gets it as written, even if it looks like a float or like y."""
        for text in ("y", "1e4", "1.10", "09"):
            self.assertEqual(self.load_file(f"name: {text}").name, text)

    def test_values_that_are_refused(self) -> None:
        """Fractions, malformed YAML, and settings that would protect less than they seem to are refused."""
        for text in (
            *("snapshot-count: 1.5", "snapshot-count: 1e999", "grpc-keepalive-timeout: '5'", "corrupt-check-time: -1"),
            *("name: *a", "name: &a [*a]", "name: !!binary /w==", "<<: a", "[a]: b", "name: " + "[" * 2000),
            "client-transport-security: {cert-file: a, key-file: b, client-cert-auth: true}",
            "peer-transport-security: {allowed-cn: [null]}",
            " name: a\nclient-cert-auth: true",  # etcd ignores all that follows the indented line
        ):
            self.refuse_file(text)

    @given(st.lists(st.sampled_from([*"\n\t []{},?-'é1", "name: ", "<<: ", "&a ", "*a ", "!!binary ", "---", "\0"])))
    def test_any_file_is_read_or_refused(self, parts: list[str]) -> None:
        """No text raises anything but a ConfigError."""
        with contextlib.suppress(ConfigError):
            self.load_file("".join(parts))

    def test_unknown_keys(self) -> None:
        """Unknown keys are named, also those in groups."""
        self.assertIn("unknown key 'data_dir' in", self.refuse_file("data_dir: x"))
        text = self.refuse_file("client-transport-security: {cert-fiel: x}")
        self.assertIn("unknown key 'client-transport-security.cert-fiel' in", text)
        self.assertIn("did you mean client-transport-security.cert-file?", text)
        self.assertIn("unknown key 'peer-transport-security'", self.refuse_file("peer-transport-security: x"))
        text = self.refuse_file("lgo-level: info\nname: a\nclient-transport-security: {key-fil: x}\nwal-dirr:")
        for unknown, known in (
            ("lgo-level", "log-level"),
            ("client-transport-security.key-fil", "client-transport-security.key-file"),
            ("wal-dirr", "wal-dir"),
        ):
            self.assertRegex(text, f"unknown key '{unknown}' in [^;]*: did you mean {known}\\?")
        self.assertNotIn("\n", text)

    def test_keys_of_old_releases(self) -> None:
        """Keys that etcd had once, and ignores today, are named in one warning, with what took their place."""
        config = self.load_file("""
name: old
debug: false
log-package-levels:
log-output: default
client-transport-security: {ca-file: , client-cert-auth: false}
peer-transport-security: {ca-file: , peer-client-cert-auth: false, auto-tls: false}
""")
        self.assertEqual(config.name, "old")
        (warning,) = self.warnings
        for key in (
            "debug (now log-level)",
            "log-package-levels (now log-level)",
            "log-output (now log-outputs)",
            "client-transport-security.ca-file (now trusted-ca-file)",
            "peer-transport-security.ca-file (now trusted-ca-file)",
            "peer-transport-security.peer-client-cert-auth (now client-cert-auth)",
        ):
            self.assertIn(key, str(warning))

    def test_keys_without_effect(self) -> None:
        """Settings for discovery that we do not have are accepted, and named in a warning if they are set."""
        text = "discovery-config: {client: {max-recv-bytes: %s, auth: {token: }, secure: {server-name: ''}}}"
        self.load_file(text % 0)
        self.assertEqual(self.warnings, [])
        self.load_file(text % 5)
        (warning,) = self.warnings
        self.assertIn("has keys that have no effect: discovery-config.client.max-recv-bytes", str(warning))

    def test_encodings_and_line_ends(self) -> None:
        """Byte order marks, the line ends of Windows, other cases and off without quotes change nothing."""
        text = "Name: infra\r\nclient-transport-security:\r\n  Auto-TLS: TRUE\r\nproxy: off\r\n"
        for content in (text.encode("utf-8-sig"), text.encode("utf-16"), b"\xfe\xff" + text.encode("utf-16-be")):
            path = Path(self.mktemp())
            path.write_bytes(content)
            config = self.load(f"--config-file={path}")
            self.assertEqual((config.name, config.auto_tls), ("infra", True))
        path.write_bytes('name = "flat"\r\n'.encode("utf-8-sig"))
        self.assertEqual(self.load(f"--config-file={path}").name, "flat")
        self.assertEqual(self.warnings, [])


class EmptyValueTests(_Case):
    """Templates write an option that is not set as an empty value."""

    def setUp(self) -> None:
        super().setUp()
        self.default = self.load()
        self.names = [name for option in KNOWN.values() for name in option.names]
        self.names.remove("join")  # see test_invitations.py

    def check(self, flag: str, config: Config) -> None:
        if flag == "initial-cluster-token":  # etcd takes it as it is: the cluster gets other IDs
            self.assertEqual(config, replace(self.default, initial_cluster_token=""))
        else:
            self.assertEqual(config, self.default, flag)

    def test_flags(self) -> None:
        """An empty flag means the default, for every option."""
        for name in self.names:
            self.check(name, self.load(f"--{name}="))
        self.assertEqual(self.warnings, [])

    def test_variables(self) -> None:
        """An empty variable counts as unset, for every option."""
        for prefix in ("ETCD_", "TWISTEDKV_"):
            variables = {prefix + name.upper().replace("-", "_"): "" for name in self.names}
            self.assertEqual(load_config({}, variables), self.default)
        self.assertEqual(self.warnings, [])

    @slow
    def test_empty_values_in_files_count_as_unset(self) -> None:
        """In a file, an empty string, an empty list and a missing value count as unset, for every option."""
        path = Path(self.mktemp())
        for name in self.names:
            for text in (f"{name}: ''", f'{name} = ""', f"{name}: []"):
                path.write_text(text)
                self.check(name, self.load(f"--config-file={path}"))
        path.write_text("".join(f"{option.flag}:\n" for option in KNOWN.values() if option.flag in self.names))
        self.assertEqual(self.load(f"--config-file={path}"), self.default)
        self.assertEqual(self.warnings, [])

    def test_flag_over_variable(self) -> None:
        """An empty flag is still a flag, which overrides the environment."""
        self.assertEqual(load_config({"log-level": ""}, {"ETCD_LOG_LEVEL": "debug"}), self.default)


class GateTests(_Case):
    def test_gates_are_options(self) -> None:
        """A feature gate sets the option that etcd 3.5 has for it."""
        config = self.load("--feature-gates=InitialCorruptCheck=true, LeaseCheckpoint=false,")
        self.assertEqual((config.initial_corrupt_check, config.enable_lease_checkpoint), (True, False))
        self.assertEqual(self.warnings, [])

    def test_all_alpha(self) -> None:
        """AllAlpha sets all but those that are set by themselves."""
        config = self.load("--feature-gates=LeaseCheckpoint=false,AllAlpha=true")
        self.assertEqual((config.initial_corrupt_check, config.enable_lease_checkpoint), (True, False))

    def test_gates_without_effect(self) -> None:
        """A gate without effect logs the reason, unless it has its default, and stays as it is."""
        for name, gate in GATES.items():
            config = self.load(f"--feature-gates={name}={str(gate.default).lower()}")
            self.assertEqual((config, self.warnings), (self.load(), []))
            config = self.load(f"--feature-gates={name}={str(not gate.default).lower()}")
            if gate.explanation:
                self.assertEqual(self.warnings.pop(), f"{name} in --feature-gates {gate.explanation}")
            self.assertEqual(config.feature_gates[name], gate.default if gate.explanation else not gate.default)

    def test_flags_open_gates(self) -> None:
        """A gate is also on if its option of etcd 3.5 is set."""
        config = self.load("--experimental-compact-hash-check-enabled")
        self.assertEqual([name for name, on in config.feature_gates.items() if on != GATES[name].default], [_CHECK])
        self.assertTrue(self.load(f"--feature-gates={_CHECK}=1").compact_hash_check)

    def test_mistakes(self) -> None:
        """Unknown gates, bad values and options that are set twice are refused."""
        text = self.refusal("--feature-gates=InitialCorruptChek=true")
        self.assertIn("(unknown feature gate 'InitialCorruptChek': did you mean InitialCorruptCheck?)", text)
        self.assertIn("(AllBeta must be true or false)", self.refusal("--feature-gates=AllBeta"))
        text = self.refusal("--feature-gates=LeaseCheckpoint=true", "--experimental-enable-lease-checkpoint")
        self.assertIn("are the same option", text)


class UnusedTests(_Case):
    def test_one_warning_with_the_reason(self) -> None:
        """A flag without meaning is accepted, and logs one warning with the reason."""
        self.load("--max-wals=5")
        self.load("--experimental-enable-distributed-tracing")
        reasons = (UNUSED[flag].help for flag in ("max-wals", "enable-distributed-tracing"))
        sources = ("--max-wals", "--experimental-enable-distributed-tracing")
        self.assertEqual(
            self.warnings,
            [f"{source} {reason}" for source, reason in zip(sources, reasons, strict=True)],
        )

    def test_every_flag_of_etcd(self) -> None:
        """Every flag that a release of etcd lists in its --help is accepted."""
        names = {*FILE_FLAGS, *(name for option in KNOWN.values() for name in option.names)}
        self.assertEqual(ETCD_FLAGS.keys() - names, set())

    def test_default_values_are_not_logged(self) -> None:
        """A value that asks for nothing is not mentioned."""
        self.load("--proxy=off", "--discovery=", *(f"--{flag}=false" for flag in UNUSED if UNUSED[flag].kind is BOOL))
        self.assertEqual(self.warnings, [])

    def test_options_that_select_another_cluster(self) -> None:
        """Options that decide which cluster a member joins are refused, not ignored."""
        self.assertIn("--proxy is 'on': expected off, because there is no proxy", self.refusal("--proxy=on"))
        text = self.refusal("--discovery=https://discovery.etcd.io/x")
        self.assertIn("use --discovery-token or --initial-cluster", text)

"""Options: valid and invalid values, sources, and error messages."""

import io
import os
import re
import sys
from pathlib import Path
from ssl import PROTOCOL_TLS_SERVER, SSLContext

from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import LogLevel
from twisted.scripts.twistd import ServerOptions
from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tests.support.logs import logged_warnings
from twistedkv.config.load import load_config
from twistedkv.config.options import OPTION_OF_FIELD, OPTIONS, ClusterState, CompactionMode, Config
from twistedkv.config.redaction import without_secrets
from twistedkv.config.sources import ConfigError, parse_flags
from twistedkv.config.types import BOOL, parse_integer, parse_size
from twistedkv.config.urls import InitialCluster, MemberURL, parse_url
from twistedkv.config.usage import MemberOptions
from twistedkv.server.bootstrap.plan import new_cluster

# The default URLs to listen on, for clients and for peers.
_URLS = ((MemberURL("https", "127.0.0.1", 2379),), (MemberURL("https", "127.0.0.1", 2380),))


class _Case(SynchronousTestCase):
    def load(self, **flags: str) -> Config:
        return load_config({name.replace("_", "-"): text for name, text in flags.items()}, {})

    def refusal(self, **flags: str) -> str:
        text = str(self.assertRaises(ConfigError, self.load, **flags))
        self.assertNotIn("\n", text)
        return text


class DefaultTests(_Case):
    def test_https_on_loopback(self) -> None:
        """By default a member serves TLS on loopback, with a data directory named after it."""
        config = self.load()
        self.assertEqual(config.listen_client_urls, (MemberURL("https", "127.0.0.1", 2379),))
        self.assertEqual(config.data_dir, Path("default.twistedkv"))
        self.assertEqual(config.storage, "sqlite:///default.twistedkv/twistedkv.db")
        self.assertEqual(config.own_certificates_directory, Path("default.twistedkv/pki"))
        self.assertTrue(config.makes_client_certificates)
        self.assertTrue(config.makes_peer_certificates)

    def test_derived_from_other_options(self) -> None:
        """By default the advertised URLs are the listen URLs, and the member is the only one in its cluster."""
        config = self.load(name="a", listen_client_urls="https://[::1]:1", listen_peer_urls="https://[::1]:2")
        self.assertEqual(config.advertise_client_urls, config.listen_client_urls)
        self.assertEqual(config.initial_advertise_peer_urls, config.listen_peer_urls)
        self.assertEqual(str(config.initial_cluster), "a=https://[::1]:2")

    def test_every_option_is_used(self) -> None:
        """Every option of ours has an effect."""
        package = ROOT / "twistedkv"
        modules = [path for path in package.rglob("*.py") if path.parent.name not in ("config", "pb")]
        used = set(re.findall(r"config\.(\w+)", "".join(path.read_text() for path in modules)))
        used |= set(re.findall(r"self\.(\w+)", (package / "config" / "options.py").read_text()))  # by its properties
        self.assertEqual(OPTION_OF_FIELD.keys() - used, set())

    def test_unknown_flag_is_ignored(self) -> None:
        """A field's name in place of the flag's causes a warning that suggests the flag."""
        self.assertEqual(load_config({"backup_every_s": "1d"}, {}), load_config({}, {}))
        [warning] = self.flushWarnings([self.test_unknown_flag_is_ignored])
        self.assertIn("--backup-every?", warning["message"])

    def test_listens_as_advertised(self) -> None:
        """If only the advertised URLs are set, the member listens with their schemes; its address stays loopback."""
        for advertised, listened in (
            ("http://10.0.0.1:2379", "http://127.0.0.1:{port}"),
            ("https://10.0.0.1:2379", "https://127.0.0.1:{port}"),
            ("http://a:1,https://a:2", "https://127.0.0.1:{port}"),
        ):
            config = self.load(advertise_client_urls=advertised, initial_advertise_peer_urls=advertised)
            self.assertEqual(",".join(map(str, config.listen_client_urls)), listened.format(port=2379))
            self.assertEqual(",".join(map(str, config.listen_peer_urls)), listened.format(port=2380))
        config = self.load(name="a", initial_cluster="a=http://127.0.0.1:2380,b=https://b:2380")
        self.assertEqual([str(url) for url in config.initial_advertise_peer_urls], ["http://127.0.0.1:2380"])
        self.assertEqual(config.listen_client_urls, self.load().listen_client_urls)
        self.assertEqual(self.load(advertise_client_urls="unix://a").listen_client_urls, self.load().listen_client_urls)

    def test_certificates_keep_the_default_secure(self) -> None:
        """With an option for certificates, the default URLs stay https://, and the contradiction is logged."""
        warnings = logged_warnings(self)
        http = {"advertise_client_urls": "http://10.0.0.1:2379", "initial_advertise_peer_urls": "http://10.0.0.1:2380"}
        config = self.load(cert_file="a", key_file="b", peer_auto_tls="true", **http)
        self.assertEqual((config.listen_client_urls, config.listen_peer_urls), _URLS)
        self.assertEqual(len(warnings), 2)

    def test_advertised_scheme_that_the_port_lacks(self) -> None:
        """A URL that is advertised with a scheme that its port does not have is logged."""
        warnings = logged_warnings(self)
        for listened, advertised, expected in (
            ("https://0.0.0.0:1", "http://10.0.0.1:1", "has http://10.0.0.1:1, but this member serves only https on"),
            ("http://0.0.0.0:1", "https://10.0.0.1:1", "has https://10.0.0.1:1, but this member serves only http on"),
            ("http://0.0.0.0:1", "https://example.com:443", ""),  # a proxy
            ("http://0.0.0.0:1,https://0.0.0.0:1", "https://10.0.0.1:1", ""),
        ):
            self.load(listen_client_urls=listened, advertise_client_urls=advertised)
            self.load(listen_peer_urls=listened, initial_advertise_peer_urls=advertised)
            found, warnings[:] = list(warnings), []
            self.assertEqual(len(found), 2 if expected else 0, listened)
            for flag, warning in zip(("--advertise-client-urls", "--initial-advertise-peer-urls"), found, strict=False):
                self.assertIn(f"{flag} {expected}", str(warning))

    def test_quota(self) -> None:
        """A quota of 0 means 2 GiB as in etcd; a negative one means no limit."""
        self.assertEqual(self.load().quota_backend_bytes, 2 << 30)
        self.assertLess(self.load(quota_backend_bytes="-1").quota_backend_bytes, 0)
        self.assertEqual(self.load(quota_backend_bytes="8GiB").quota_backend_bytes, 8 << 30)
        self.assertEqual(self.load(quota_backend_bytes="8_000_000_000").quota_backend_bytes, 8 * 10**9)

    def test_every_default_is_a_value_of_its_kind(self) -> None:
        """Every default can also be set explicitly."""
        given_by_hand = load_config({option.flag: option.default for option in OPTIONS.values() if option.default}, {})
        self.assertEqual(given_by_hand, self.load())


class RefusalTests(_Case):
    def test_message_names_option_value_and_expectation(self) -> None:
        """The error message names the option and its value, and says what was expected."""
        self.assertEqual(
            self.refusal(heartbeat_interval="1.5"),
            "--heartbeat-interval is '1.5': expected a whole number of milliseconds from 1 to 50000",
        )

    def test_plaintext(self) -> None:
        """http:// URLs work in every URL option without a further one, and need no certificate."""
        for option in ("listen-client-urls", "listen-peer-urls", "advertise-client-urls", "listen-metrics-urls"):
            config = self.load(**{option: "http://127.0.0.1:9"})
            self.assertEqual(getattr(config, option.replace("-", "_")), (MemberURL("http", "127.0.0.1", 9),))
        config = self.load(listen_client_urls="http://127.0.0.1:9", listen_peer_urls="http://127.0.0.1:8")
        self.assertFalse(config.makes_client_certificates or config.makes_peer_certificates)

    def test_bad_values(self) -> None:
        """Values that etcd rejects are rejected."""
        for option, text in (
            ("name", "a,b"),
            ("listen-client-urls", "https://example.com:2379"),  # may be another machine
            ("listen-client-urls", "https://127.0.0.1"),
            ("listen-client-urls", "https://127.0.0.1:2379/path"),
            ("listen-client-urls", "https://127.0.0.1:99999"),
            ("listen-client-urls", "ftp://127.0.0.1:1"),
            ("listen-client-urls", "https://u:p@127.0.0.1:1"),
            ("listen-client-urls", "127.0.0.1:2379"),
            ("advertise-client-urls", "https://-bad-:1"),
            ("initial-cluster", "default"),
            ("initial-cluster", "=https://127.0.0.1:2380"),
            ("initial-cluster", ","),
            ("initial-cluster-state", "old"),
            ("discovery-srv", "no domain"),
            ("discovery-srv", "-x.example.com"),
            ("discovery-srv-name", "a b"),
            ("discovery-token", "a/b"),
            ("experimental-corrupt-check-time", "-1s"),
            ("experimental-snapshot-catchup-entries", "-1"),
            ("heartbeat-interval", "0x"),
            ("heartbeat-interval", "100__0"),
            ("quota-backend-bytes", "8XB"),
            ("quota-backend-bytes", "-8GiB"),
            ("quota-backend-bytes", str(2**63)),
            ("strict-reconfig-check", "no"),
            ("initial-cluster", "default=https://127.0.0.1:2380,b=https://127.0.0.1:2380"),
            ("auto-compaction-mode", "hourly"),
            ("heartbeat-interval", "0"),
            ("heartbeat-interval", "1.5ms"),
            ("election-timeout", "1m"),
            ("backup-keep", "4w,2weeks"),
            ("election-timeout", "50001"),
            ("max-request-bytes", "-1"),
            ("max-request-bytes", "1,5MB"),
            ("auto-compaction-retention", "1h30"),
            ("auto-compaction-retention", "-1"),
            ("grpc-keepalive-min-time", "5"),
            ("log-level", "loud"),
            ("client-cert-auth", "yes"),
            ("log-rotation-config-json", "[]"),
            ("log-rotation-config-json", '{"maxsize": "1"}'),
        ):
            shown = without_secrets(text)
            self.assertIn(
                f"--{option} is {shown!r}", self.refusal(enable_log_rotation="true", **{option: text}), option
            )

    def test_options_that_require_others(self) -> None:
        """The error message for an option without another one that it requires names both."""
        for flag, text, other in (
            ("standby", "true", "log-in-storage"),
            ("discovery-token", "x", "discovery-endpoints"),
            ("discovery-endpoints", "https://127.0.0.1:1", "discovery-token"),
            ("peer-client-cert-auth", "true", "peer-trusted-ca-file"),
            ("cert-file", "a.crt", "key-file"),
            ("key-file", "a.key", "cert-file"),
            ("trusted-ca-file", "ca.crt", "cert-file"),
            ("peer-cert-file", "a.crt", "peer-key-file"),
            ("peer-client-cert-file", "a.crt", "peer-client-key-file"),
            ("peer-client-key-file", "a.key", "peer-client-cert-file"),
        ):
            self.assertEqual(self.refusal(**{flag: text}), f"--{flag} requires --{other}")
        self.assertTrue(self.load(client_cert_auth="true").makes_client_certificates)
        message = "--client-cert-auth requires --trusted-ca-file"
        self.assertEqual(self.refusal(client_cert_auth="true", auto_tls="true"), message)
        self.assertIn("--listen-peer-urls requires at least one URL", self.refusal(listen_peer_urls=","))

    def test_discovery_excludes_initial_cluster(self) -> None:
        """--discovery-srv, --discovery-token and --initial-cluster exclude each other."""
        options = {"initial_cluster": "default=https://127.0.0.1:2380", "discovery_srv": "example.com"}
        message = "--initial-cluster and --discovery-srv cannot be used together"
        self.assertEqual(self.refusal(**options), message)
        options["discovery_token"] = "x"
        del options["discovery_srv"]
        self.assertIn("--discovery-token cannot", self.refusal(discovery_endpoints="a:1", **options))
        self.assertIn("cannot be used together", self.refusal(discovery_token="x", discovery_srv="example.com"))

    def test_allowed_names(self) -> None:
        """Only one rule for names in certificates can be set, and only if certificates have to be presented."""
        self.assertEqual(self.load(peer_cert_allowed_cn="a, b c,").peer_cert_allowed_cn, ("a", "b c"))
        self.assertIn("--peer-cert-allowed-cn is ','", self.refusal(peer_cert_allowed_cn=","))
        for side, prefix in (("client", ""), ("peer", "peer-")):
            both = {f"{side}-cert-allowed-cn": "x", f"{side}-cert-allowed-hostname": "y"}
            self.assertIn("cannot be used together", self.refusal(**both))
            for flag, text in both.items():
                given = {flag: text}
                self.assertTrue(self.load(**given))
                files = {f"{prefix}cert-file": "a.crt", f"{prefix}key-file": "a.key"}
                self.assertEqual(self.refusal(**given, **files), f"--{flag} requires --{prefix}trusted-ca-file")
                plain = {f"listen-{side}-urls": "http://127.0.0.1:1", "allow-plaintext": "true"}
                self.assertIn(f"--{flag} requires https:// in", self.refusal(**given, **plain))

    def test_authorities_without_tls(self) -> None:
        """Trusted CAs need no certificate where everything is plaintext, as in etcd."""
        for prefix, urls in (("", "listen-client-urls"), ("peer-", "listen-peer-urls")):
            plain = {urls: "http://127.0.0.1:9", f"{prefix}trusted-ca-file": "ca.crt"}
            load_config(plain, {})
            self.assertRaises(ConfigError, load_config, {**plain, urls: "https://127.0.0.1:9"}, {})

    def test_tls(self) -> None:
        """Cipher suites have Go's names, and only TLS 1.2 has a choice of them."""
        suites = (
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_256_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
        )
        converted = self.load(cipher_suites=suites).cipher_suites
        self.assertEqual(converted, "ECDHE-RSA-AES128-GCM-SHA256:AES256-SHA:ECDHE-ECDSA-CHACHA20-POLY1305")
        SSLContext(PROTOCOL_TLS_SERVER).set_ciphers(converted)
        self.assertIn("--cipher-suites is 'RC4'", self.refusal(cipher_suites="RC4"))
        self.assertIn("--cipher-suites requires TLS 1.2", self.refusal(cipher_suites=suites, tls_min_version="TLS1.3"))
        self.assertIn("--tls-max-version", self.refusal(tls_max_version="TLS1.2", tls_min_version="TLS1.3"))

    def test_election_takes_five_heartbeats(self) -> None:
        """The election timeout must be at least five heartbeats, so that one lost heartbeat starts no election."""
        self.assertEqual(self.load(heartbeat_interval="200").heartbeat_interval_ms, 200)
        self.assertIn("--election-timeout must be at least 1005", self.refusal(heartbeat_interval="201"))

    def test_backup_bucket(self) -> None:
        """A URL that is no bucket is refused at the start."""
        for url in ("gs://bucket", "s3://", "s3://key:secret@bucket/kv"):
            self.assertIn("s3://BUCKET/PREFIX", self.refusal(backup_dir=url))

    def test_backup_interval(self) -> None:
        """An interval of zero does not mean that there are no backups, so it is refused."""
        for interval in ("0s", "999ms"):
            self.assertIn("--backup-every must be at least 1s", self.refusal(backup_every=interval))

    def test_unknown_flag(self) -> None:
        """The error for an unknown flag suggests the most similar one."""
        error = self.assertRaises(ConfigError, parse_flags, OPTIONS, ["--data-dri=x"])
        self.assertEqual(str(error), "unknown option --data-dri: did you mean --data-dir?")
        error = self.assertRaises(ConfigError, parse_flags, OPTIONS, ["--STANDBY"])
        self.assertEqual(str(error), "unknown option --STANDBY: did you mean --standby?")

    def test_abbreviations_are_rejected(self) -> None:
        """Abbreviated flags are rejected: a new option could make them ambiguous."""
        self.assertRaises(ConfigError, parse_flags, OPTIONS, ["--heartbeat=1"])

    @given(st.sampled_from(sorted(OPTIONS)), st.text())
    def test_any_text_is_a_value_or_one_line(self, flag: str, text: str) -> None:
        """Any string is either accepted or rejected with a one-line error."""
        try:
            load_config({flag: text}, {})
        except ConfigError as error:
            self.assertNotIn("\n", str(error))


class ValueTests(_Case):
    def test_retention(self) -> None:
        """A plain number means hours in periodic mode, and revisions in revision mode."""
        self.assertEqual(self.load(auto_compaction_retention="2").auto_compaction_retention, 7200)
        self.assertEqual(self.load(auto_compaction_retention="1h30m").auto_compaction_retention, 5400)
        by_revision = self.load(auto_compaction_mode="revision", auto_compaction_retention="1000")
        self.assertEqual(by_revision.auto_compaction_retention, 1000)
        self.refusal(auto_compaction_mode="revision", auto_compaction_retention="1h")

    def test_whole_numbers(self) -> None:
        """Integers have Go's syntax; a leading zero means octal."""
        for text, value in (("1000", 1000), ("+1_000", 1000), ("0x3e8", 1000), ("01750", 1000), ("0b11", 3), ("0", 0)):
            self.assertEqual(parse_integer(text), value)
        for text in ("", "08", "1__0", "_1", "1_", "1.0", " 1", "٣", "9" * 5000):
            self.assertRaises(ValueError, parse_integer, text)

    def test_zero_means_the_default(self) -> None:
        """Zero means the default for the snapshot options, as in etcd, and log levels may be in upper case."""
        config = self.load(snapshot_count="0", snapshot_catchup_entries="0", log_level="WARN")
        self.assertEqual((config.snapshot_count, config.snapshot_catchup_entries), (100_000, 5_000))
        self.assertIs(config.log_level, LogLevel.warn)

    def test_host_names_keep_their_case(self) -> None:
        """Host names keep their case: member IDs are hashes of the URLs, and must equal those that etcd computes."""
        for text in ("http://Node-1.Example:2380", "https://[FE80::1]:2380"):
            self.assertEqual(str(parse_url(text)), text)
        self.assertEqual(str(parse_url("HTTP://h:2380")), "http://h:2380")
        cluster = self.load(initial_cluster="default=http://LocalHost:11380", allow_plaintext="true").initial_cluster
        # as logged by etcd 3.5 with these options
        self.assertEqual(new_cluster(cluster, "default", "etcd-cluster").member_id, 0x315BF320E9A9CA88)

    def test_sizes(self) -> None:
        """Sizes are in bytes unless they have a unit."""
        self.assertEqual([parse_size(text) for text in ("0", "10B", "2KiB", "512MiB")], [0, 10, 2048, 512 << 20])
        for text in ("", "1X", "MB", "-1", "1.5", "08", "٣"):
            self.assertRaises(ValueError, parse_size, text)

    @given(st.ip_addresses(), st.integers(0, 65535), st.sampled_from(["http", "https"]))
    def test_urls_survive_being_written(self, address: object, port: int, scheme: str) -> None:
        """Formatting and parsing a URL gives the same URL, for IPv4 and IPv6."""
        url = MemberURL(scheme, str(address), port)
        self.assertEqual(parse_url(str(url)), url)

    def test_sockets(self) -> None:
        """Clients can use Unix domain sockets; only those that have no other URL are told of them."""
        config = self.load(listen_client_urls="unix:///run/kv.sock,https://127.0.0.1:1,unixs://127.0.0.1:0")
        self.assertEqual(
            [(str(url), url.secure, url.host) for url in config.listen_client_urls if url.is_socket],
            [("unix:///run/kv.sock", False, "/run/kv.sock"), ("unixs://127.0.0.1:0", True, "127.0.0.1:0")],
        )
        self.assertEqual(config.advertise_client_urls, (MemberURL("https", "127.0.0.1", 1),))
        alone = self.load(listen_client_urls="unix:///run/kv.sock")
        self.assertEqual(alone.advertise_client_urls, alone.listen_client_urls)
        self.assertIn("it has no path", self.refusal(listen_client_urls="unix://"))
        self.assertIn("its scheme must be", self.refusal(listen_peer_urls="unix:///run/kv.sock"))

    def test_cluster(self) -> None:
        """A member may have several URLs, also on other hosts."""
        text = "default=https://127.0.0.1:2380,b=https://b.example:2380,b=https://[fe80::1]:2380"
        cluster = self.load(initial_cluster=text).initial_cluster
        self.assertIsInstance(cluster, InitialCluster)
        self.assertEqual(str(cluster), text)
        self.assertEqual(cluster["b"], (MemberURL("https", "b.example", 2380), MemberURL("https", "fe80::1", 2380)))

    def test_unstarted_member(self) -> None:
        """A member that has been added, but not started, has no name; `member add` prints `=url` for it."""
        text = "default=https://127.0.0.1:2380,=https://b.example:2380"
        self.assertEqual(str(self.load(initial_cluster=text).initial_cluster), text)

    def test_surplus_commas(self) -> None:
        """Surplus commas are ignored: many scripts write them."""
        self.assertEqual(len(self.load(listen_client_urls="https://127.0.0.1:1,").listen_client_urls), 1)
        text = "default=https://127.0.0.1:2380,b=https://b.example:2380"
        for written in (f"{text},", f",{text}", text.replace(",", ", ,")):
            self.assertEqual(str(self.load(initial_cluster=written).initial_cluster), text)

    def test_duplicate_urls(self) -> None:
        """Duplicate URLs are dropped."""
        one, two = "https://127.0.0.1:1", "https://127.0.0.1:2"
        for flag in ("listen_client_urls", "listen_peer_urls", "advertise_client_urls", "listen_metrics_urls"):
            urls = getattr(self.load(**{flag: f"{two},{one},{two}"}), flag)
            self.assertEqual(",".join(map(str, urls)), f"{two},{one}")

    def test_progress_notices(self) -> None:
        """The interval of progress notifications is at least 100 ms, and 0 means the default, as in etcd."""
        for text, seconds in (("5s", 5), ("1ms", 0.1), ("0s", 600)):
            config = self.load(experimental_watch_progress_notify_interval=text)
            self.assertEqual(config.watch_progress_interval_s, seconds)

    def test_first_start(self) -> None:
        """Options that only matter at the first start may be inconsistent: on later starts they are often outdated."""
        config = self.load(initial_cluster="a=https://127.0.0.1:9")
        self.assertEqual(str(config.initial_cluster), "a=https://127.0.0.1:9")
        self.assertIs(self.load(initial_cluster_state="existing").initial_cluster_state, ClusterState.EXISTING)

    def test_discovery(self) -> None:
        """With --discovery-srv there is no default for --initial-cluster; a final dot of the domain is kept."""
        config = self.load(discovery_srv="example.com.", discovery_srv_name="two")
        self.assertEqual((config.discovery_srv, config.discovery_srv_name), ("example.com.", "two"))
        self.assertEqual(config.initial_cluster, {})

    def test_has_others(self) -> None:
        """``has_others`` tells whether the options describe a cluster of several members."""
        self.assertFalse(self.load().has_others)
        two = "default=https://127.0.0.1:2380,b=https://b:2380"
        for options in ({"initial_cluster": two}, {"initial_cluster_state": "existing"}, {"discovery_srv": "a.b"}):
            self.assertTrue(self.load(**options).has_others)

    def test_certificates_of_one_side(self) -> None:
        """With certificates for clients alone, the member still makes its own certificates for peers."""
        config = self.load(cert_file="a.crt", key_file="a.key")
        self.assertFalse(config.makes_client_certificates)
        self.assertTrue(config.makes_peer_certificates)


class SourceTests(_Case):
    def setUp(self) -> None:
        self.events = logged_warnings(self)

    def file(self, text: str) -> str:
        path = self.mktemp()
        Path(path).write_text(text)
        return path

    def test_flag_over_environment_over_file(self) -> None:
        """A flag overrides the environment, which overrides the file."""
        path = self.file('name = "file"\nsnapshot-count = 7\ninitial-cluster-token = "file"\n')
        environment = {"TWISTEDKV_NAME": "environment", "TWISTEDKV_INITIAL_CLUSTER_TOKEN": "environment"}
        config = load_config({"name": "flag", "config": path}, environment)
        self.assertEqual((config.name, config.initial_cluster_token, config.snapshot_count), ("flag", "environment", 7))

    def test_file_of_variables(self) -> None:
        """A file of variables may have quotes around values, and begin with a byte order mark."""
        for url in ("postgresql://me@db/kv", " 'postgresql://me@db/kv'", '"postgresql://me@db/kv" '):
            self.assertEqual(load_config({}, {"\ufeffTWISTEDKV_STORAGE": url}).storage, "postgresql://me@db/kv")

    def test_file_named_by_the_environment(self) -> None:
        """The configuration file can be set by an environment variable."""
        path = self.file('name = "file"\n')
        self.assertEqual(load_config({}, {"TWISTEDKV_CONFIG_FILE": path}).name, "file")
        self.assertEqual(self.events, [])

    def test_file_values(self) -> None:
        """The file may contain booleans, numbers and lists."""
        path = self.file(
            'allow-plaintext = true\nlisten-client-urls = ["http://127.0.0.1:1", "http://[::1]:1"]\n'
            'auto-compaction-mode = "revision"\n'
        )
        config = self.load(config=path)
        self.assertEqual(len(config.listen_client_urls), 2)
        self.assertIs(config.auto_compaction_mode, CompactionMode.REVISION)

    def test_source_is_named(self) -> None:
        """The error message says where the invalid value was set."""
        path = self.file("heartbeat-interval = 0\n")
        self.assertIn(f"heartbeat-interval in {path} is '0'", self.refusal(config=path))
        error = self.assertRaises(ConfigError, load_config, {}, {"TWISTEDKV_NAME": "a,b"})
        self.assertIn("TWISTEDKV_NAME is 'a,b'", str(error))

    def test_bad_files(self) -> None:
        """A configuration file that is missing, malformed or has an unknown key is rejected."""
        self.assertIn("No such file", self.refusal(config="/nonexistent/node.toml"))
        self.assertIn("is not TOML", self.refusal(config=self.file("name = \n")))
        self.assertIn("is not YAML", self.refusal(config=self.file("name: [\n")))
        self.assertIn("unknown key 'data_dir'", self.refusal(config=self.file('data_dir = "x"\n')))
        self.assertIn("name in", self.refusal(config=self.file("[name]\n")))
        self.assertIn("is a float", self.refusal(config=self.file("heartbeat-interval = 1.5\n")))

    def test_text_without_quotes(self) -> None:
        """The usual mistake in TOML is named with its line and what to do, but not the value, which may be secret."""
        for name, value in (("name", "a"), ("data-dir", "/var/lib/kv"), ("storage", "postgresql://me:secret@host/kv")):
            message = self.refusal(config=self.file(f'snapshot-count = 7\r\n{name} = {value} # "here"\r\n'))
            self.assertIn("at line 2", message)
            self.assertIn(f'text needs quotes: {name} = "', message)
            self.assertNotIn("secret", message)
        self.assertNotIn("needs quotes", self.refusal(config=self.file('name = "a\n')))

    def test_fault_in_yaml(self) -> None:
        """A mistake in YAML is named with its place in the user's file."""
        path = self.file("name: a\n\tdata-dir: b\n")
        message = self.refusal(config=path)
        self.assertIn(path, message)
        self.assertIn("line 2, column 1", message)
        self.assertIn("spaces", message)
        self.assertNotIn("unicode", message)

    def test_repeated_key_in_yaml(self) -> None:
        """As in etcd, the last of two equal keys counts, but a warning names its line. Groups have their own keys."""
        group = "client-transport-security:\n  auto-tls: true\n"
        self.assertEqual(self.load(config=self.file(f"name: a\n{group}auto-tls: true\n")).name, "a")
        self.assertEqual(self.events, [])
        self.assertEqual(self.load(config=self.file(f"name: a\n{group}  auto-tls: true\nName: b\n")).name, "b")
        in_group, outside = sorted(self.events)
        self.assertRegex(in_group, r"sets client-transport-security\.auto-tls more than once.*line 4")
        self.assertRegex(outside, "sets name more than once.*line 5")

    def test_names_of_later_releases(self) -> None:
        """An option can also be set by the name that it has in later releases of etcd, in every source."""
        path = self.file("snapshot-catchup-entries = 7\n")
        self.assertEqual(self.load(config=path).snapshot_catchup_entries, 7)
        environment = {"TWISTEDKV_SNAPSHOT_CATCHUP_ENTRIES": "8"}
        self.assertEqual(load_config({"config": path}, environment).snapshot_catchup_entries, 8)
        flags = parse_flags(OPTIONS, ["--experimental-snapshot-catchup-entries=9", "--corrupt-check-time", "2s"])
        config = load_config(flags | {"config": path}, environment)
        self.assertEqual((config.snapshot_catchup_entries, config.corrupt_check_time_s), (9, 2))
        self.assertEqual(self.events, [])

    def test_both_names(self) -> None:
        """Setting an option by both of its names in one source is an error, and messages show the name used."""
        flags = {"snapshot-catchup-entries": "1", "experimental-snapshot-catchup-entries": "1"}
        text = str(self.assertRaises(ConfigError, load_config, flags, {}))
        self.assertIn(
            "--snapshot-catchup-entries and --experimental-snapshot-catchup-entries are the same option", text
        )
        error = self.assertRaises(ConfigError, load_config, {}, {"TWISTEDKV_SNAPSHOT_CATCHUP_ENTRIES": "x"})
        self.assertIn("TWISTEDKV_SNAPSHOT_CATCHUP_ENTRIES is 'x'", str(error))

    def test_misspelled_variable_is_refused(self) -> None:
        """The error names the option that was meant, and does not show the value."""
        for name, meant in {
            "TWISTEDKV_NMAE": "TWISTEDKV_NAME",
            "TWISTEDKV_JOIN_TOKEN": "TWISTEDKV_JOIN",
            "TWISTEDKV_ENCRYPTION_KEYFILE": "TWISTEDKV_ENCRYPTION_KEY_FILE",
            "TWISTEDKV_CONFIGFILE": "TWISTEDKV_CONFIG_FILE",
            "TWISTEDKV_data_dir": "TWISTEDKV_DATA_DIR",
            "TWISTEDKV_DEFAULT_DATADIR": "TWISTEDKV_DEFAULT_DATA_DIR",
            "ETCD_DATADIR": "ETCD_DATA_DIR",
        }.items():
            text = str(self.assertRaises(ConfigError, load_config, {}, {name: "secret"}))
            self.assertIn(name, text)
            self.assertIn(meant, text)
            self.assertNotIn("secret", text)
            load_config({}, {name: ""})  # An empty variable counts as unset.

    def test_unknown_variable_is_warned_about(self) -> None:
        """Other variables with our prefixes are logged and ignored, as in etcd."""
        names = ("ETCD_BASE_DIR", "ETCD_PEER_CA_FILE", "ETCD_ROOT_PASSWORD")
        names += tuple(f"TWISTEDKV_{name}" for name in ("LOG_DIR", "NAMESPACE", "PASSWORD", "PRODUCTION", "TAG"))
        load_config({}, dict.fromkeys((*names, "NAME", "TWISTEDKVCTL_CERT", "ETCDCTL_CERT"), "1"))
        self.assertEqual([re.findall(r"\w+_\w+", event)[0] for event in self.events], list(names))

    def test_injected_variables_are_ignored(self) -> None:
        """Kubernetes sets these for a Service, and Docker for a link."""
        injected = {
            "SERVICE_HOST": "10.0.0.1",
            "SERVICE_PORT": "2379",
            "SERVICE_PORT_METRICS": "2381",
            "PORT": "tcp://10.0.0.1:2379",
            "PORT_2379_TCP": "tcp://10.0.0.1:2379",
            "PORT_2379_TCP_ADDR": "10.0.0.1",
            "PORT_53_UDP_PORT": "53",
            "ENV_TWISTEDKV_DATA_DIR": "/data",
        }
        for service in ("TWISTEDKV", "ETCD", "TWISTEDKV_PEER", "TWISTEDKV_CLIENT", "TWISTEDKV_DISCOVERY"):
            load_config({}, {f"{service}_{name}": text for name, text in injected.items()})
        load_config({}, {"TWISTEDKV_1_NAME": "/web/twistedkv_1", "TWISTEDKV_VERSION": "1", "ETCD_CONF_FILE": "/a"})
        self.assertEqual(self.events, [])

    def test_names_of_other_servers(self) -> None:
        """The usual names for a database and a port lead to our options, as a flag, a key and a variable."""
        file = Path(self.mktemp())
        for name, meant in {
            **dict.fromkeys(("database", "backend", "db"), "storage"),
            "port": "listen-client-urls",
            "ca-file": "trusted-ca-file",
        }.items():
            self.assertIn(f"--{meant}", str(self.assertRaises(ConfigError, parse_flags, OPTIONS, [f"--{name}=x"])))
            for line in (f'{name} = "x"', f"{name}: x"):
                file.write_text(line)
                self.assertIn(f" {meant}", self.refusal(config_file=str(file)))
            for prefix in ("TWISTEDKV_", "TWISTEDKV_DEFAULT_"):
                error = self.assertRaises(ConfigError, load_config, {}, {prefix + name.upper().replace("-", "_"): "x"})
                self.assertIn(prefix + meant.upper().replace("-", "_"), str(error))

    def test_toml_gets_no_suggestion_from_yaml(self) -> None:
        """The groups of etcd's YAML are not suggested for TOML, which has none."""
        file = Path(self.mktemp())
        file.write_text('[client-transport-security]\ncert-file = "a"')
        self.assertNotIn("client-transport-security.", self.refusal(config_file=str(file)))

    def test_suggested_intervals_are_accepted(self) -> None:
        """Each example in the error for an invalid duration is valid for the option with the highest minimum."""
        examples = re.findall(r"\b[0-9]\w+", self.refusal(backup_every="often"))
        self.assertTrue(examples)
        for example in examples:
            self.load(backup_every=example)

    def test_variables_of_etcd(self) -> None:
        """etcd's variables count, but ours override them."""
        environment = {"ETCD_NAME": "theirs", "ETCD_SNAPSHOT_COUNT": "7", "TWISTEDKV_NAME": "ours"}
        config = load_config({}, environment)
        self.assertEqual((config.name, config.snapshot_count), ("ours", 7))
        path = self.file('name = "file"')
        self.assertEqual(load_config({}, {"ETCD_CONFIG_FILE": path}).name, "file")


class FlagTests(_Case):
    def test_forms(self) -> None:
        """Flags are accepted in every form that etcd accepts."""
        arguments = ["--name=a", "-data-dir", "b", "--unsafe-no-fsync", "--client-cert-auth=false", "--name", "c"]
        self.assertEqual(
            parse_flags(OPTIONS, arguments),
            {"name": "c", "data-dir": "b", "unsafe-no-fsync": "true", "client-cert-auth": "false"},
        )

    def test_only_booleans_need_no_value(self) -> None:
        """A flag without a value is rejected unless it is a boolean."""
        for option in OPTIONS.values():
            for name in option.names:
                if option.kind is BOOL:
                    self.assertEqual(parse_flags(OPTIONS, [f"--{name}"]), {name: "true"})
                else:
                    self.assertRaises(ConfigError, parse_flags, OPTIONS, [f"--{name}"])

    def test_arguments_must_be_flags(self) -> None:
        """Arguments that are not flags are rejected."""
        for argument in ("name", "-", "--", ""):
            self.assertRaises(ConfigError, parse_flags, OPTIONS, [argument])


class TwistdOptionsTests(_Case):
    def setUp(self) -> None:
        self.out, self.err = io.StringIO(), io.StringIO()
        self.patch(sys, "stdout", self.out)
        self.patch(sys, "stderr", self.err)
        self.patch(os, "environ", {})

    def end(self, *arguments: str) -> tuple[object, str, str]:
        status = self.assertRaises(SystemExit, MemberOptions().parseOptions, arguments).code
        return status, self.out.getvalue(), self.err.getvalue()

    def test_config(self) -> None:
        """The arguments from twistd are parsed into ``config``."""
        options = MemberOptions()
        options.parseOptions(["--name=a"])
        self.assertEqual(options.config.name, "a")

    def test_mistake_is_one_line_and_status_2(self) -> None:
        """An invalid option is reported in one line on standard error, and the exit status is 2."""
        self.assertEqual(self.end("--nonsense"), (2, "", "twistedkv: unknown option --nonsense\n"))

    def test_option_of_twistd(self) -> None:
        """The error for one of twistd's options after the plugin's name says where it belongs."""
        options = MemberOptions()
        options.parent = ServerOptions()
        for argument in ("--nodaemon", "-n", "--pidfile=a", "--logfile", "--uid", "--reactor=poll"):
            self.assertEqual(self.assertRaises(SystemExit, options.parseOptions, [argument]).code, 2)
            self.assertIn("before", self.err.getvalue().splitlines()[-1])
        self.assertRaises(SystemExit, options.parseOptions, ["--nonsense"])
        self.assertNotIn("before", self.err.getvalue().splitlines()[-1])

    def test_help_has_every_option(self) -> None:
        """--help lists all options with their defaults."""
        status, out, _ = self.end("--help")
        self.assertEqual(status, 0)
        for option in OPTIONS.values():
            for name in option.names:
                self.assertIn(f"--{name}", out)
        self.assertLessEqual(max(map(len, out.splitlines())), 80)

    def test_help_begins_with_the_command(self) -> None:
        """The first line says how to call the program."""
        self.assertEqual(self.end("--help")[1].splitlines()[0], "Usage: twistedkv [options]")

    def test_version(self) -> None:
        """--version prints the version of twistedkv, not of Twisted."""
        status, out, _ = self.end("--version")
        self.assertEqual((status, out.split()[0]), (0, "twistedkv"))

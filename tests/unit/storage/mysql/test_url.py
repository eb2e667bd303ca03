"""MySQL's URLs, and what the member makes of a server's settings."""

import shlex
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.selection import slow
from tests.support.storage.databases import run_python
from twistedkv.app.data.urls import canonical_storage, open_backend, shown_storage
from twistedkv.storage.backend import BackendError
from twistedkv.storage.mysql.advice import is_read_only, refusals, risks
from twistedkv.storage.mysql.url import parse


class URLTests(SynchronousTestCase):
    """No server is needed."""

    def test_spellings(self) -> None:
        """Each spelling gives its password and servers, and is shown as a URL for the same place without password."""
        for url, password, servers in (
            ("mysql://u:secret%40@h/db", "secret@", [("h", 3306)]),
            ("mariadb://u:secret/?@:@a:1,[::1]:2/db?ssl_ca=/ca.crt", "secret/?@:", [("a", 1), ("::1", 2)]),
            ("mysql://u:secret%40@@tcp(h:7)/db?tls=true&parseTime=true", "secret%40@", [("h", 7)]),
            ("mysql://u:secret@tcp(a-1.b.)/db?allowNativePasswords=true&timeout=5s", "secret", [("a-1.b.", 3306)]),
            ("mysql://u:secret@unix(/run/my.sock)/db", "secret", [("/run/my.sock", 0)]),
        ):
            found, (shown, is_complete) = parse(url), shown_storage(url)
            self.assertEqual((found.user, found.password, list(found.servers)), ("u", password, servers))
            self.assertEqual(vars(parse(shown)), {**vars(found), "password": ""})
            self.assertEqual(canonical_storage(shown), canonical_storage(url))
            self.assertFalse(is_complete)
            self.assertNotIn("secret", f"{found} {shown} {canonical_storage(url)}")

    def test_servers_on_other_machines_are_verified_by_default(self):
        for rest, mode in (
            ("db.example/kv", "verify_identity"),
            ("localhost,10.0.0.2/kv", "verify_identity"),
            ("tcp(db:3306)/kv?parseTime=true", "verify_identity"),
            ("db/kv?ssl-mode=preferred", "preferred"),
            ("db/kv?tls=false", "disabled"),
            ("LocalHost,127.0.0.2,[::1]/kv", "preferred"),
            ("db/kv?unix-socket=/run/my.sock", "preferred"),
            ("localhost/kv?ssl-ca=ca.crt", "verify_identity"),
        ):
            for url in (f"mysql://{rest}", shown_storage(f"mysql://{rest}").url):
                self.assertEqual(parse(url).tls["ssl-mode"], mode, url)

    def test_invalid(self) -> None:
        """An invalid URL is refused, also if it would silently weaken TLS, and no part of it is shown."""
        for rest in (
            *("u:secret@h", "u:secret/db", "u:secret@h:70000/db", "u@h/db?password=secret", "u:secret@tcp(h/db"),
            *("h/db?ssl-mode=secret", "h/db?tls=secret", "h/db?sslca=secret", "h/db?ssl-ca=secret&ssl-mode=required"),
            *("h/db?ssl-mode=verify_ca", "u:secret@h,/db", "a..b/db", f"{'a' * 64}/db"),
        ):
            error = self.assertRaises(BackendError, open_backend, f"mysql://{rest}")
            self.assertNotIn("secret", f"{error} {canonical_storage(f'mysql://{rest}')}")

    @slow
    def test_missing_driver(self) -> None:
        """Without PyMySQL, the error names the extra."""
        program = "import sys; sys.modules['pymysql'] = None\nfrom twistedkv.app.data.urls import open_backend\n"
        _, errors = run_python(f"{program}open_backend(sys.argv[1]).open()", f"mysql://unix(/{self.mktemp()})/db")
        self.assertIn(f"{shlex.quote(sys.executable)} -m pip install 'twistedkv[mysql]'", errors.splitlines()[-1])


class SettingsTests(SynchronousTestCase):
    """The variables are as a server shows them."""

    def test_each_bad_setting_is_named(self) -> None:
        """A good server gets no remark, and each bad setting one refusal or warning."""
        good = {"version": "10.6.1-MariaDB", "max_allowed_packet": "16777216", "innodb_flush_log_at_trx_commit": "1"}
        node = {
            "wsrep_provider": "libgalera_smm.so",
            "wsrep_on": "ON",
            "wsrep_provider_options": "pc.ignore_sb = false",
        }
        self.assertEqual([*refusals(good), *risks(good), *refusals(good | node)], [])
        self.assertEqual([*refusals(good | {"version": "8.0.24"})], [])
        self.assertEqual([*risks(good | {"log_bin": "ON", "sync_binlog": "0", "binlog_storage_engine": "innodb"})], [])
        for check, changed, named in (
            (refusals, {"version": "10.5.9-MariaDB"}, "10.5.9"),
            (refusals, {"version": "8.0.23-log"}, "8.0.23"),
            (refusals, {"version": "8.0.11-TiDB-v7.5.0"}, "TiDB"),
            (refusals, {"max_allowed_packet": "4194304"}, "max_allowed_packet"),
            (refusals, {"log_bin": "ON", "binlog_format": "STATEMENT"}, "binlog_format"),
            (refusals, {"group_replication_group_name": "g", "group_replication_single_primary_mode": "OFF"}, "single"),
            (refusals, node | {"wsrep_provider_options": "a = 1; pc.ignore_sb = true"}, "pc.ignore_sb"),
            (refusals, node | {"wsrep_on": "OFF"}, "wsrep_on"),
            (risks, {"innodb_flush_log_at_trx_commit": "2"}, "innodb_flush_log_at_trx_commit"),
            (risks, {"log_bin": "ON", "sync_binlog": "0"}, "sync_binlog"),
            (risks, {"innodb_doublewrite": "DETECT_ONLY"}, "innodb_doublewrite"),
        ):
            (remark,) = check(good | changed)
            self.assertIn(named, remark)

    def test_read_only(self) -> None:
        """A reader of Aurora, which has read_only off, and MariaDB's stricter levels count as read-only."""
        primary = {"read_only": "OFF", "innodb_read_only": "OFF"}
        changes: list[dict[str, str]] = [{}, {"innodb_read_only": "ON"}, {"read_only": "NO_LOCK"}]
        self.assertEqual([is_read_only(primary | each) for each in changes], [False, True, True])

"""What the programs of earlier releases have stored opens whole: data directories, snapshots and automatic backups.

This data has private keys, so each test runs the earlier release to create it.
"""

import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from signal import SIGKILL
from typing import Any
from urllib.request import urlopen

from tests.long.certificates.managedcase import ManagedCase, Member, files_in
from tests.support.clients.programs import TWISTEDKVCTL, Program, run
from tests.support.released.make import CheckedClient, fill_database, fill_log, put_v2, request_v2, saved_keys
from tests.support.released.program import EarlierProcess, EarlierTkv
from tests.support.security.encryption import OLD, write_keys
from tests.support.security.platforms import WEB, PlatformCA
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TLSFiles, free_ports
from tests.support.servers.launchers.serving import HOST, request
from twistedkv.agent.http.consul.keys.table import StoredKey
from twistedkv.agent.http.consul.sessions.boot import boot_id
from twistedkv.agent.http.consul.sessions.definitions import Session
from twistedkv.keyspace.consulkeys import SESSIONS
from twistedkv.pb import rpc_pb2 as pb

_ATTEMPTS = 5  # The number of attempts to kill a member before it saves its changes, which it does within a second.


class EarlierMember(Member, EarlierProcess):
    """A member with its own certificates that runs an earlier release until it is upgraded."""


class Release080Tests(ManagedCase):
    """Begins with a running member of the earlier release that has data, and has authentication enabled. The users
    root, alice and thief have a certificate each."""

    release = "0.8.0"
    is_encrypted = False
    has_trust_files = False

    def setUp(self) -> None:
        super().setUp()
        self.key = [write_keys(self.path("keys"), OLD)] if self.is_encrypted else []
        self.backups = self.path("backups")
        old = self.make("old", "--bcrypt-cost=4", *self.key, kind=EarlierMember)
        assert isinstance(old, EarlierMember)
        self.old, old.release = old, self.release
        old.start()
        self.admin_files = old.pki
        fill_database(old, self.connect(old))
        for user in ("root", "alice", "thief"):
            token = self.earlier_admin("user", "invite", user).split()[-1]
            self.earlier_tkv("login", token, f"--directory={self.path(user)}", f"--profile={user}")
        self.connect(old).call(pb.AuthEnableRequest())
        self.admin_files = self.path("root")
        self.saved_ca = f"--ca={shutil.copytree(old.pki, self.path('saved-pki'))}"  # knows of no revocation

    def test_data_directory(self) -> None:
        """The member was killed while its log was ahead of its database."""
        old = self.old
        self.revoke_thief()
        killed = self.kill_with_unsaved_changes()
        old.start()  # only now, because a hash makes the member save its database
        expected = self.contents(old)
        old.kill9()
        shutil.rmtree(old.data)
        killed.rename(old.data)
        old.upgrade()
        self.check(old, expected)
        self.check_users(old)

    def test_snapshot_file(self) -> None:
        """The earlier ``tkv`` has saved the file."""
        self.revoke_thief()
        fill_log(self.old, self.connect(self.old))
        expected = self.contents(self.old)
        self.earlier_admin("snapshot", "save", "saved.db", *self.key)
        self.check_users(self.check_restore(expected, ["saved.db", self.saved_ca, *self.key]))

    def test_automatic_backups(self) -> None:
        """The latest point and an earlier one can be restored, both with the latest revocations. That is still so when
        the upgraded member has continued the backups, and then its own changes can be restored, too."""
        old = self.old
        self.backups.mkdir()
        old.options += (f"--backup-dir={self.backups}",)
        old.restart()
        until("there is a snapshot", lambda: any(self.backups.glob("*.db")), HANG_S)
        revision = self.write("after-the-snapshot")
        earlier = self.contents(old)
        moment = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)  # --at counts whole seconds
        until("that time has passed", lambda: datetime.now(UTC) > moment + timedelta(milliseconds=1))
        fill_log(old, self.connect(old))
        latest = self.contents(old)
        self.back_up_revocation()
        old.kill9()
        source = [str(self.backups), *(self.key or [self.saved_ca])]  # encrypted backups have the CA
        self.check_users(self.check_restore(latest, source))
        self.check_restore(earlier, [*source, f"--rev={revision}"])

        series = list(self.backups.glob("changes/*"))
        self.kill_all()
        old.upgrade()
        self.write("after-the-upgrade")
        continued = self.contents(old)
        self.wait_for_changes()
        old.kill9()
        self.assertEqual(list(self.backups.glob("changes/*")), series)
        self.check_users(self.check_restore(continued, source))
        self.check_restore(earlier, [*source, f"--at={moment.isoformat()}"])

    # --- writing -------------------------------------------------------------------------------------

    def earlier_tkv(self, *arguments: str) -> str:
        """Run a command of the earlier release that must succeed, and return its output."""
        ended = run(EarlierTkv(self.release), arguments, self.environment(), self.home)
        self.assertEqual(ended.status, 0, f"{arguments}: {ended.stderr.decode()}")
        return ended.stdout.decode()

    def earlier_admin(self, *arguments: str) -> str:
        """Run a command of the earlier release as the administrator of the old member."""
        return self.earlier_tkv(f"--endpoints={self.old.endpoint}", *files_in(self.admin_files), *arguments)

    def connect(self, member: Member, files: Path | None = None) -> CheckedClient:
        """Connect with the certificate in a directory, by default the administrator's. v2 requests then use it, too."""
        files = files or self.admin_files
        pair = (files / "client.crt", files / "client.key")
        member.tls = TLSFiles(files / "ca.crt", *pair, *pair)
        client = CheckedClient(member)
        self.addCleanup(client.close)
        return client

    def write(self, key: str) -> int:
        """Set a key in the v2 API and then in the v3 API of the old member, and return the revision."""
        client = self.connect(self.old)
        put_v2(self.old, key, "value=x")
        return client.ask(pb.PutRequest(key=key.encode(), value=b"x")).header.revision

    def kill_with_unsaved_changes(self) -> Path:
        """Kill the old member while it has changes only in its log, and return a copy of its data directory."""
        for attempt in range(_ATTEMPTS):
            key = f"unsaved-{attempt}"
            self.old.restart()
            fill_log(self.old, self.connect(self.old))
            self.write(key)
            self.old.kill9()
            killed = shutil.copytree(self.old.data, self.path(key))  # before SQLite recovers the database for us
            if key.encode() not in saved_keys(self.old.directory, None):
                return killed
        raise self.failureException("the member has saved everything each time")

    def revoke_thief(self) -> None:
        """Revoke a certificate with the earlier release."""
        self.earlier_admin("certs", "revoke", "thief")

    def back_up_revocation(self) -> None:
        """Revoke a certificate, and wait until the backups have that and all earlier changes. If the release has trust
        files, do not wait for the change with the revocation, so that a restore depends on the trust file."""
        if self.has_trust_files:
            self.wait_for_changes()
            until("there is a trust file", lambda: bool(self.trust_files()), HANG_S)
            before = self.trust_files()
            self.revoke_thief()
            until("there is a new trust file", lambda: bool(self.trust_files() - before), HANG_S)
        else:
            self.revoke_thief()
            self.wait_for_changes()

    def trust_files(self) -> set[Path]:
        """The complete trust files in the backups."""
        return {each for each in self.backups.glob("changes/*/trust-*") if not each.suffix}

    def wait_for_changes(self) -> None:
        """Wait until all changes of the old member are in the backups."""
        assert self.old.tls is not None
        context = self.old.tls.client_context("http/1.1")

        def has_written_all() -> bool:
            with urlopen(f"{self.old.endpoint}/metrics", timeout=HANG_S, context=context) as response:
                return b"\ntwistedkv_backup_changes_waiting_seconds 0\n" in response.read()

        until("all changes are in the backups", has_written_all, HANG_S)

    # --- checking ------------------------------------------------------------------------------------

    def contents(self, member: Member) -> dict[str, Any]:
        """Everything that a member has, as read with the certificate that the earlier release issued to root."""
        ask = self.connect(member).ask
        hashed = ask(pb.HashKVRequest())
        revisions = range(hashed.compact_revision, hashed.header.revision + 1)
        leases = [ask(pb.LeaseTimeToLiveRequest(ID=each.ID, keys=True)) for each in ask(pb.LeaseLeasesRequest()).leases]
        users, roles = ask(pb.AuthUserListRequest()).users, ask(pb.AuthRoleListRequest()).roles
        return {
            "hash": hashed.hash,
            "history": {
                revision: list(ask(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)).kvs)
                for revision in revisions
            },
            "leases": {lease.ID: (lease.grantedTTL, sorted(lease.keys)) for lease in leases},
            "authentication": ask(pb.AuthStatusRequest()).enabled,
            "users": {user: list(ask(pb.AuthUserGetRequest(name=user)).roles) for user in users},
            "roles": {role: list(ask(pb.AuthRoleGetRequest(role=role)).perm) for role in roles},
            "v2": request_v2(member, "?recursive=true&sorted=true"),
        }

    def check(self, member: Member, expected: dict[str, Any]) -> None:
        """Check that the only running member has these contents, and refuses the revoked certificate."""
        self.assertEqual(self.contents(member), expected)
        self.check_refused(self.path("thief"), "revoked")

    def check_restore(self, expected: dict[str, Any], source: list[str]) -> Member:
        """Verify and restore a backup, and check the new member, which then is the only one that runs."""
        self.kill_all()
        self.tkv("snapshot", "verify", *source)
        new = self.make(f"restored-{len(self.members)}", *self.key)
        places = (f"--name={new.name}", f"--data-dir={new.data}", f"--initial-advertise-peer-urls={new.peer_url}")
        self.tkv("snapshot", "restore", *source, *places, "--bump-revision=0")
        new.start()
        self.check(new, expected)
        return new

    def kill_all(self) -> None:
        """Kill the members that run, so that commands go to the next one that starts."""
        for member in self.members:
            member.kill9()

    def check_users(self, member: Member) -> None:
        """Check that alice has her certificate, her password and her permissions, and that root can write."""
        alice = self.path("alice")
        self.assertEqual(self.ask(alice, "get", "history"), "history\n4\n")
        self.assertIn("permission denied", self.ask(alice, "get", "late", status=1))
        self.connect(member, alice).call(pb.AuthenticateRequest(name="alice", password="wonder"))
        self.connect(member).call(pb.PutRequest(key=b"next"))


class EncryptedRelease080Tests(Release080Tests):
    is_encrypted = True


class Release0150Tests(Release080Tests):
    release = "0.15.0"
    has_trust_files = True


class EncryptedRelease0150Tests(Release0150Tests):
    is_encrypted = True


class Release100Tests(Release0150Tests):
    """The member also has quotas, and therefore feature level 4."""

    release = "1.0.0"

    def setUp(self) -> None:
        super().setUp()
        self.earlier_admin("quota", "set", "limited/", "--keys=1")
        self.earlier_admin("quota", "set", "--user=alice", "--leases=7")
        self.earlier_admin("put", "limited/first", "x")

    def check(self, member: Member, expected: dict[str, Any]) -> None:
        super().check(member, expected)
        self.assertIn("quota", self.ask(self.admin_files, "put", "limited/second", "x", status=1))
        self.assertRegex(self.ask(self.admin_files, "quota", "list"), r"alice .*leases .*\b7\b")


class EncryptedRelease100Tests(Release100Tests):
    is_encrypted = True


class Release110Tests(Release100Tests):
    """The release also stores the position of its last compaction, and the services of Consul's clients."""

    release = "1.1.0"

    def test_compaction_deletes_rows_that_the_earlier_release_kept(self) -> None:
        self.old.upgrade()
        client = self.connect(self.old)
        for key in (b"history", b"next"):
            revision = client.ask(pb.PutRequest(key=key, value=b"new")).header.revision
        client.call(pb.CompactionRequest(revision=revision, physical=True))
        keys = [each.key for each in client.ask(pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs]
        self.old.stop()
        with closing(sqlite3.connect(self.old.data / "twistedkv.db")) as database:
            self.assertEqual([key for (key,) in database.execute("SELECT key FROM revisions ORDER BY key")], keys)

    def test_agent_keeps_services_that_the_earlier_agent_registered(self) -> None:
        check = {"HTTP": f"http://{HOST}:{free_ports(1)[0]}/health", "Interval": "1h", "Header": {"X-Probe": ["1"]}}
        web = {"Name": "web", "Port": 80, "Tags": ["a"], "Meta": {"b": "c"}, "Checks": [{"TTL": "1h"}, check]}
        with self.agent(EarlierTkv(self.release)) as port:
            self.put(port, "agent/service/register", web)
            self.put(port, "agent/service/maintenance/web?enable=true&reason=service")
            self.put(port, "agent/maintenance?enable=true&reason=node")
            expected = self.registrations(port)
        self.assertEqual([len(each) for each in expected], [1, 4])  # Each maintenance counts as a check.
        self.old.upgrade()
        with self.agent(TWISTEDKVCTL) as port:
            self.assertEqual(self.registrations(port), expected)

    @contextmanager
    def agent(self, program: Program, *options: str) -> Iterator[int]:
        """Run an agent that accepts registrations, and provide its port."""
        (port,) = free_ports(1)
        arguments = [f"--endpoints={self.old.endpoint}", *files_in(self.admin_files), "service", "serve"]
        arguments += [f"--http={HOST}:{port}", "--consul-register", f"--advertise-address={HOST}", *options]
        with open(os.devnull, "rb") as stdin, self.path("agent.log").open("ab") as log:
            streams = [each.fileno() for each in (stdin, log, log)]
            running = program.start(arguments, self.environment(), self.home, streams)
        try:
            until("the agent is ready", lambda: request(port, "/v1/agent/services").status == 200, HANG_S)
            yield port
        finally:
            running.send_signal(SIGKILL)
            running.wait()

    def put(self, port: int, target: str, body: object = None) -> Any:
        """Send a PUT to an agent, which must succeed, and return the response's JSON if it has a body."""
        response = request(port, f"/v1/{target}", "PUT", body)
        self.assertEqual(response.status, 200, (target, response.body))
        return response.json if response.body else None

    def registrations(self, port: int) -> tuple[Any, dict[str, tuple[str, str]]]:
        """The services of an agent, and the type and notes of each of their checks."""
        services, checks = (request(port, f"/v1/agent/{each}").json for each in ("services", "checks"))
        return services, {name: (check["Type"], check["Notes"]) for name, check in checks.items()}


class EncryptedRelease110Tests(Release110Tests):
    is_encrypted = True


class Release120Tests(Release110Tests):
    """The release's agents also store their nodes, the status of TTL checks, and flags, sessions and locks."""

    release = "1.2.0"

    def test_keeps_the_node_of_a_dead_earlier_agent_until_it_returns(self) -> None:
        """Two instances share an address, have texts with line breaks, and keep the status of their TTL checks."""
        web = {"Name": "web", "Port": 80, "Tags": ["a\nb"], "Meta": {"c": "d\ne"}, "Check": {"TTL": "1h"}}

        def instances(port: int) -> dict[str, object]:
            return {
                each["Service"]["ID"]: (
                    each["Node"]["Node"],
                    each["Service"]["Tags"],
                    each["Service"]["Meta"],
                    [check["Status"] for check in each["Checks"]],
                )
                for each in request(port, "/v1/health/service/web").json
            }

        def expect(port: int, node_status: str) -> None:
            expected = {
                name: ("n1", web["Tags"], web["Meta"], [node_status, status])
                for name, status in (("one", "passing"), ("two", "warning"))
            }
            until(f"the node is {node_status}", lambda: instances(port) == expected, HANG_S)

        with self.agent(EarlierTkv(self.release), "--node=n1") as port:
            for name, update in (("one", "pass"), ("two", "warn")):
                self.put(port, "agent/service/register", {**web, "ID": name})
                self.put(port, f"agent/check/{update}/service:{name}")
            expect(port, "passing")
        self.old.upgrade()
        with self.agent(TWISTEDKVCTL, "--node=n2") as port:
            expect(port, "critical")
            self.assertEqual([each["Node"] for each in request(port, "/v1/catalog/nodes").json], ["n1", "n2"])
            with self.agent(TWISTEDKVCTL, "--node=n1"):
                expect(port, "passing")

    def test_keeps_the_flags_sessions_and_locks_of_an_earlier_agent(self) -> None:
        """The earlier holder still excludes others, and the end of its session starts its lock delay."""
        session = {"Name": "holder", "TTL": "1h", "Checks": [], "LockDelay": "60s"}
        with self.agent(EarlierTkv(self.release), "--consul-kv=app/") as port:
            holder = self.put(port, "session/create", session)["ID"]
            self.assertTrue(self.put(port, "kv/app/plain?flags=7", b"1"))
            self.assertTrue(self.put(port, f"kv/app/lock?flags=8&acquire={holder}", b"2"))
            stored = [request(port, f"/v1/{each}").json for each in ("kv/app/?recurse", "session/list")]
        self.assertEqual([(each["Flags"], each.get("Session")) for each in stored[0]], [(8, holder), (7, None)])
        self.old.upgrade()
        with self.agent(TWISTEDKVCTL, "--consul-kv=app/") as port:
            self.assertEqual(
                [request(port, f"/v1/{each}").json for each in ("kv/app/?recurse", "session/list")], stored
            )
            other = self.put(port, "session/create", session)["ID"]
            self.assertFalse(self.put(port, f"kv/app/lock?acquire={other}"))
            self.put(port, f"session/renew/{holder}")
            self.put(port, f"session/destroy/{holder}")
            until("the lock is released", lambda: "Session" not in request(port, "/v1/kv/app/lock").json[0], HANG_S)
            self.assertFalse(self.put(port, f"kv/app/lock?acquire={other}"))
            self.assertTrue(self.put(port, f"kv/app/plain?acquire={other}"))


class EncryptedRelease120Tests(Release120Tests):
    is_encrypted = True


class Release150Tests(Release120Tests):
    """The release's agents also store the capitals of their node's name, and the boot ID of each session. The member
    also has the user of a workload."""

    release = "1.5.0"

    def setUp(self):
        super().setUp()
        self.earlier_admin("user", "add", WEB, "--no-password", "--prefix=shop/", "--service=shop")

    def test_keeps_the_capitals_of_an_earlier_agents_node(self):
        with self.agent(EarlierTkv(self.release), "--node=WEB-01") as port:
            self.put(port, "agent/service/register", {"Name": "web", "Port": 80})
        self.old.upgrade()
        with self.agent(TWISTEDKVCTL, "--node=n2") as port:
            self.assertEqual([each["Node"] for each in request(port, "/v1/catalog/service/web").json], ["WEB-01"])

    def test_reads_the_boot_id_of_an_earlier_agents_session(self):
        with self.agent(EarlierTkv(self.release), "--consul-kv=app/") as port:
            key = SESSIONS + self.put(port, "session/create", {"TTL": "1h", "Checks": []})["ID"].encode()
        self.old.upgrade()
        (pair,) = self.connect(self.old).ask(pb.RangeRequest(key=key)).kvs
        self.assertEqual(Session.of(StoredKey.of(pair)).boot_id, boot_id())

    def test_workload_keeps_its_permissions(self):
        platform, file = PlatformCA.create(), self.path("platform.crt")
        file.write_bytes(platform.pem)
        self.old.options += (f"--workload-ca-file={file}",)
        self.old.upgrade()
        web = platform.issue(self.path("web"))
        options = [f"--endpoints={self.old.endpoint}", f"--cacert={self.old.pki / 'ca.crt'}"]
        options += [f"--cert={web.certificate}", f"--key={web.key}"]
        self.assertEqual(self.run_command(*options, "put", "shop/a", "x").stdout, "OK\n")
        self.assertIn("permission denied", self.run_command(*options, "put", "bank/a", "x", status=1).stderr)


class EncryptedRelease150Tests(Release150Tests):
    is_encrypted = True

"""Commands that examine a cluster, save its data, replace its members, or log in to it."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.support.clients.etcdctl import environment_for
from tests.support.clients.programs import TWISTEDKVCTL, Ended, run
from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.cluster import reached_by, until
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess, free_ports
from twistedkv.pb.methods import AUTH_ENABLE, ROLE_ADD, USER_ADD, USER_GRANT_ROLE
from twistedkv.pb.rpc_pb2 import AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest


def ctl(server: ServerProcess, *arguments: str) -> Ended:
    """Run a command with this server as its only endpoint."""
    return run(TWISTEDKVCTL, arguments, environment_for(server), server.directory)


def enable_users(client: GrpcioClient, password: str) -> None:
    """Create the user root, and enable authentication."""
    for method, request in (
        (USER_ADD, AuthUserAddRequest(name="root", password=password)),
        (ROLE_ADD, AuthRoleAddRequest(name="root")),
        (USER_GRANT_ROLE, AuthUserGrantRoleRequest(user="root", role="root")),
        (AUTH_ENABLE, AuthEnableRequest()),
    ):
        code, text, _ = client.call_raw(method.path, request.SerializeToString())
        assert code == 0, text


class DiagnosisScenarios:
    """doctor, bench and top."""

    kind: type[ServerProcess]

    def test_doctor(self) -> None:
        """doctor gets everything it checks from a single member. It warns that there is only one, but reports no
        problem."""
        (self.server,) = self.start(self.kind)
        found = self.tkv_json("doctor")
        self.assertIn("the cluster has only one member", found[0]["text"])
        good = [each["text"] for each in found if each["level"] == "ok"]
        for expected in (
            "m1 is the leader",
            "no alarms",
            "at most 0% of the database's quota is used",
            "the clocks are synchronized",
        ):
            self.assertIn(expected, good)
        self.assertTrue(any(text.startswith("all certificates are valid until") for text in good), good)

    def test_bench(self) -> None:
        """bench measures requests, and deletes its keys."""
        (self.server,) = self.start(self.kind, plaintext=True)
        for operation in ("put", "get"):
            done = self.tkv_json("bench", operation, "--duration=1s", "--clients=2", "--rate=50")
            self.assertGreater(done["answered"], 0)
            self.assertEqual(done["errors"], {})
            self.assertGreaterEqual(done["ms_99"], done["ms_50"])
        self.assertEqual(self.tkv("ls"), "")

    def test_top(self) -> None:
        """top shows at each interval which prefixes have changed, until Ctrl-C."""
        (self.server,) = self.start(self.kind, plaintext=True)
        command = [sys.executable, "-m", "twistedkv.cli", "top", "/a/", "--depth=1", "--interval=200ms"]
        with subprocess.Popen(command, env=self.environment(), stdout=subprocess.PIPE, text=True) as process:
            self.addCleanup(process.kill)
            assert process.stdout is not None
            self.assertEqual(process.stdout.readline(), "No changes yet.\n")
            self.put_all({"/a/b/1": "x", "/a/c": "x", "/a/b/2": "x", "/elsewhere": "x"})
            lines = iter(process.stdout.readline, "")
            changes: dict[str, int] = {}
            while sum(changes.values()) < 3:
                match next(lines).split():
                    case [name, *_, count] if count.isdecimal():
                        changes[name] = int(count)
            self.assertEqual(changes, {"/a/b/": 2, "/a/c": 1})
            process.send_signal(signal.SIGINT)
            process.communicate()  # it may still have something to write
        self.assertEqual(process.returncode, 0)


class SnapshotScenarios:
    """snapshot save."""

    kind: type[ServerProcess]

    def setUp(self) -> None:
        super().setUp()
        (self.server,) = self.start(self.kind, plaintext=True)
        self.dead = f"127.0.0.1:{free_ports(1)[0]}"

    def run_binary(self, *arguments: str) -> Ended:
        """Run a command whose output need not be text."""
        return run(TWISTEDKVCTL, arguments, self.environment(), self.home)

    def revision(self, name: str) -> int:
        return int(self.tkv_json("snapshot", "status", name)["revision"])

    def test_several_endpoints(self) -> None:
        """A command uses the first endpoint that responds. Standard error names it, and those that did not respond."""
        self.put_all({"a": "1", "b": "2"})
        saved = self.run_binary("snapshot", "save", "copy.db", f"--endpoints={self.dead},{self.server.endpoint}")
        self.assertEqual(saved.status, 0)
        self.assertEqual(saved.stdout.splitlines()[0], b"Snapshot saved at copy.db")  # then the version, if known
        failed, saving = saved.stderr.decode().splitlines()
        self.assertTrue(
            failed.startswith(f"Failed to get the status of endpoint {self.dead} (connection refused"), failed
        )
        self.assertEqual(saving, f"Saving the data of {self.server.endpoint}")
        self.assertEqual(self.revision("copy.db"), 3)

    def test_keep(self) -> None:
        """With --keep, a snapshot gets a name of its own in the directory, and older ones are deleted."""
        backups = self.path("backups")
        backups.mkdir()
        self.put_all({"a": "1"})
        for _ in range(3):
            self.put_all({"a": "2"})
            saved = self.run_binary("snapshot", "save", "backups", "--keep=2")
            self.assertEqual(saved.status, 0, saved.stderr)
        newest = max(each.name for each in backups.iterdir() if "-r5-" in each.name)
        self.assertIn(f"Snapshot saved at backups/{newest}\n", saved.stdout.decode())
        self.assertEqual(self.revision(f"backups/{newest}"), 5)
        self.assertEqual(len(list(backups.glob("*.db*"))), 2)
        self.assertIn("--keep requires a directory", self.refusal("snapshot", "save", "a.db", "--keep=2", status=128))


class MemberScenarios:
    """member replace."""

    kind: type[ServerProcess]

    def test_replace_leader(self) -> None:
        """The leader is replaced without losing data, even if it is the command's only endpoint."""
        cluster = self.cluster_of(self.kind, self.kind, self.kind, secure=False)
        cluster.start()
        old = cluster.leader()
        new = self.kind(self.directory / "m4", name="m4")
        self.addCleanup(new.kill9)
        self.assertEqual(ctl(old, "put", "k", "v").status, 0)
        with ThreadPoolExecutor(1) as pool:
            replacing = pool.submit(ctl, old, "member", "replace", old.name, "m4", f"--peer-urls={new.peer_url}")
            until("the new member is a learner", lambda: new.peer_url in cluster.ctl("member", "list"))
            new.initial_cluster = ",".join(f"{each.name}={reached_by(each)}" for each in (*cluster.members, new))
            new.cluster_state = "existing"
            new.start()
            ended = replacing.result()
        self.assertEqual(ended.status, 0, ended)
        self.assertRegex(ended.stdout, rb"^Member +[0-9a-f]+ removed from cluster")
        self.assertIn(f'ETCD_INITIAL_ADVERTISE_PEER_URLS="{new.peer_url}"'.encode(), ended.stderr)
        names = [line.split(", ")[2] for line in ctl(new, "member", "list").stdout.decode().splitlines()]
        self.assertEqual(sorted(names), sorted({"m1", "m2", "m3", "m4"} - {old.name}))
        self.assertEqual(ctl(new, "get", "k").stdout, b"k\nv\n")


class LoginScenarios:
    """How commands find their credentials."""

    kind: type[ServerProcess]

    def test_login_with_a_password(self) -> None:
        """login asks for user and password if the cluster requires them. The password can also come from a command."""
        (server,) = self.start(self.kind, plaintext=True)
        enable_users(self.client(server), "secret")
        refused = self.run_command("login", server.endpoint, "--user=root:wrong", status=2)
        self.assertIn("authentication failed", refused.stderr)
        self.tkv("login", server.endpoint, "--password-command=echo secret", stdin="root\n")
        self.assertNotIn('"password"', self.path("twistedkv/profiles.json").read_text())
        self.assertEqual(self.tkv("put", "a", "b"), "OK\n")

    def test_certificates_that_a_member_was_started_with(self) -> None:
        """Certificates that a local member got by options are found, if they also work for clients."""
        self.patch(TwistedkvProcess, "is_warm", False)  # the options are found in the process's command line
        (server,) = self.start(self.kind)
        self.assertEqual(self.tkv("--endpoints", server.address, "put", "a", "b"), "OK\n")

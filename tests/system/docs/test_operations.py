"""The manual's procedures for an operator work on a cluster from ``tkv setup``."""

import re
import time
import tomllib

from twisted.trial.unittest import SynchronousTestCase

from tests.support.manual.documentation import blocks, section
from tests.support.manual.productionpage import ProductionCase
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.hosts import TIMEOUT_S
from twistedkv.config.types import parse_backup_keep
from twistedkv.server.backup.names import BaseSnapshot, PendingSnapshot
from twistedkv.server.backup.retention import select_snapshots
from twistedkv.setup.templates import cluster_options

TTL_S = 20
DATA = "/var/lib/twistedkv"
VARIABLES = "/etc/default/twistedkv"
FILES = f"--cacert={DATA}/pki/ca.crt --cert={DATA}/pki/client.crt --key={DATA}/pki/client.key"


def quoted(page, heading, pattern):
    """The code spans of a section that match a pattern."""
    return [span for span in re.findall(r"(?<!`)`([^`\n]+)`", section(page, heading)) if re.match(pattern, span)]


def troubleshooting(heading):
    """The only block of a section of the troubleshooting page."""
    (block,) = blocks(section("troubleshooting.md", heading))
    return block


class OperationsCase(ProductionCase):
    def background(self, host, command):
        """Start a command that ends with its machine, at the latest."""
        process = host.start(command)
        self.addCleanup(process.communicate, timeout=TIMEOUT_S)
        self.addCleanup(host.power_off)
        return process

    def assert_has_data(self, host):
        self.assertEqual(host.run("sudo tkv get greeting --consistency=s --print-value-only"), "hello\n")


class OneMemberTests(OperationsCase):
    def setUp(self):
        super().setUp()
        self.follow("Start the first member")
        self.a.run("sudo tkv put greeting hello")

    def test_first_commands(self):
        """The first commands check the cluster and show the log, and root gets a login without a password."""
        output = self.a.run(troubleshooting("Troubleshooting").script)
        self.assertIn('"a" is the leader', output)
        self.assertIn("ready to serve client requests", output)  # The stand-in for journalctl shows all lines.
        (invite,) = quoted("troubleshooting.md", "The root password is lost", "sudo ")
        laptop = self.host("laptop")
        laptop.run(f"PATH=/opt/twistedkv/bin; {self.a.run(invite).splitlines()[-1]}; tkv user list")

    def test_lock(self):
        """The waiter gets the lock, and the revoked lease causes the error that the page lists."""
        holder = self.background(self.a, "tkv lock backup -- sh -c 'echo $ETCD_LOCK_KEY; exec sleep infinity'")
        key = holder.stdout.readline().strip()
        waiter = self.background(self.a, "tkv lock backup -- echo acquired")
        until("it waits", lambda: self.a.run("tkv get --prefix backup/ --keys-only").count("backup/") == 2, TIMEOUT_S)

        block = troubleshooting("A lock is never released")
        shown, lease = block.script.split()[-1], key.removeprefix("backup/")
        self.assertEqual(self.a.run(block.script.replace(shown, lease)), block.output.replace(shown, lease))
        self.assertEqual(waiter.stdout.read(), "acquired\n")
        message = troubleshooting("A lease or session has expired").code.splitlines()[0]
        self.assertIn(message, self.a.attempt(f"tkv put late yes --lease={lease}")[1])

    def test_load(self):
        """The commands name the user who writes, and the prefix."""
        self.a.run("tkv user invite shop --prefix teams/shop/ > invitation; tkv login ./invitation --keep-default")
        writer = self.background(self.a, "while :; do tkv --profile=shop put teams/shop/theme dark; done")
        self.assertEqual(writer.stdout.readline(), "OK\n")
        output = self.a.run(troubleshooting("The load is too high").script)
        self.assertRegex(output, r"(?ms)^shop +\d.*^teams/shop/ +\d")

    def test_options(self):
        """An option takes effect from either file, and the member's own file wins."""
        in_shared, in_own = quoted("production.md", "Change options", "max-txn-ops|TWISTEDKV_")
        puts = "".join(f"put {number} a\n" for number in range(200))
        for line, file, status in (
            ("", VARIABLES, 1),
            (in_shared, "/etc/twistedkv.d/cluster.toml", 0),
            (in_own.replace("256", "199"), VARIABLES, 1),
        ):
            self.a.run(f"echo '{line}' >> {file}")
            self.follow("Change options")
            self.assertEqual(self.a.attempt("sudo tkv txn", f"\n{puts}\n\n")[0], status, line)

    def test_lost_log(self):
        """A single member does not start without its log, but continues from its database as a new cluster."""
        self.a.run(f"systemctl stop twistedkv; rm -r {DATA}/wal")
        self.assertEqual(self.a.attempt("systemctl start twistedkv")[0], 1)
        self.follow("Recover from quorum loss", surviving="a")
        self.assert_has_data(self.a)

    def test_lost_certificates(self):
        """A member that has lost its certificates does not start, unless the operator asks for a new CA."""
        self.a.run(f"systemctl stop twistedkv; mv {DATA}/pki old")
        self.assertEqual(self.a.attempt("systemctl start twistedkv")[0], 1)
        self.a.run(f"test ! -e {DATA}/pki; rm {DATA}/twistedkv.db.has-ca; systemctl start twistedkv")
        options = f"--endpoints=https://{self.a.address}:2379 {FILES} --cacert=old/ca.crt"
        self.assertIn("unknown authority", self.a.attempt(f"tkv get greeting {options}")[1])

    def test_restore_on_the_same_machine(self):
        """The steps for a new machine also work on a member's own, once its files have been moved away."""
        verify = "sudo tkv snapshot verify /mnt/backups --rev=2"
        until("the backups have the key", lambda: self.a.attempt(verify)[0] == 0, TIMEOUT_S)
        paths = quoted("production.md", "Restore a lost cluster", "/var/|/etc/default/")
        self.a.run(f"systemctl stop twistedkv; mv --backup=numbered {' '.join(paths)} /root")
        self.follow("Restore a lost cluster", e="a", **{"10.0.0.5": self.a.address})
        self.assert_has_data(self.a)


class ClusterTests(OperationsCase):
    def setUp(self):
        super().setUp()
        self.form_cluster()
        self.b, self.c = self.host("b"), self.host("c")
        self.a.run("sudo tkv put greeting hello")

    def assert_replaced(self, host):
        output, _ = self.waiting.communicate(timeout=TIMEOUT_S)
        self.assertEqual(self.waiting.returncode, 0, output)
        self.assert_has_data(host)

    def test_replace_a_member(self):
        """A member is replaced on its machine: as it is, after its removal, and with an edited file."""
        self.follow("Replace a member")
        self.assert_replaced(self.c)

        until("c is removed", lambda: self.a.attempt("sudo tkv member remove c")[0] == 0, TIMEOUT_S)
        self.follow("Replace a member", only=slice(1))
        self.printed = self.a.run("sudo tkv member invite c").splitlines()[-1]
        self.follow("Replace a member", only=slice(2, None))
        self.assert_has_data(self.c)
        self.assert_healthy("leader changes")

        self.a.run(f"echo TWISTEDKV_MAX_TXN_OPS=256 >> {VARIABLES}")
        self.follow("Replace a member", only=slice(2), a="b", c="a")
        error = self.assertRaises(AssertionError, self.follow, "Replace a member", only=slice(2, None), c="a")
        self.assertIn("TWISTEDKV_JOIN", str(error))
        self.a.run(f"echo TWISTEDKV_JOIN={self.printed.split()[-1]} >> {VARIABLES}; {self.printed}")
        self.assert_replaced(self.a)
        self.assert_healthy("leader changes")

    def test_reboot(self):
        """A client that knows all members keeps its lock while each member restarts."""
        laptop = self.host("laptop")
        laptop.run(f"PATH=/opt/twistedkv/bin; {self.a.run('sudo tkv user invite root').splitlines()[-1]}")
        holder = self.background(laptop, "/opt/twistedkv/bin/tkv lock job -- sh -c 'echo $ETCD_LOCK_KEY; read -r end'")
        key = holder.stdout.readline().strip()
        (doctor,) = quoted("maintenance.md", "Reboot the machines", "sudo ")
        leader = re.search(r'"(\w)" is the leader', self.a.run(doctor))[1]
        for name in sorted("abc", key=leader.__eq__):
            until("all respond", lambda: "all 3 voting members respond" in self.a.attempt(doctor)[1], TIMEOUT_S)
            self.host(name).run("systemctl is-enabled twistedkv; systemctl restart twistedkv")
        self.assertIn(key, self.a.run("sudo tkv get --prefix job/"))

    def test_stop_and_start(self):
        """The data and a lease outlast a stop that is longer than the lease's TTL."""
        stop, start = quoted("maintenance.md", "Stop and start the whole cluster", "sudo ")
        lease = self.a.run(f"sudo tkv lease grant {TTL_S}").split()[1]
        expiry_s = time.monotonic() + TTL_S
        self.a.run(f"sudo tkv put owner a --lease={lease}")
        for host in self.a, self.b, self.c:
            host.run(stop)
        first = self.background(self.a, start)
        until("the TTL has passed", lambda: time.monotonic() > expiry_s, TIMEOUT_S)
        self.assertIsNone(first.poll())
        for process in first, self.background(self.b, start), self.background(self.c, start):
            self.assertEqual(process.wait(TIMEOUT_S), 0)
        self.assertEqual(self.c.run("sudo tkv get owner --print-value-only"), "a\n")
        self.assertRegex(self.c.run(f"sudo tkv lease timetolive {lease}"), r"remaining\([1-9]")

    def test_go_deadline(self):
        """etcdctl gives the same message for three causes, which doctor tells apart."""
        require("etcdctl", package="etcd-client")
        message = troubleshooting("A Go client exceeds its deadline").code
        self.a.run("tkv certs create other")
        self.b.run("systemctl stop twistedkv")
        self.c.run("systemctl stop twistedkv")
        for options, cause in (
            (f"--endpoints=https://{self.b.address}:2379 {FILES}", "connection refused"),
            (f"--endpoints=https://{self.a.address}:2379 {FILES} --cacert=other/ca.crt", "unknown authority"),
            (f"--endpoints=https://{self.a.address}:2379 {FILES}", "no quorum"),
        ):
            self.assertIn(f"Error: {message}", self.a.attempt(f"etcdctl {options} --command-timeout=1s get a")[1])
            self.assertIn(cause, self.a.attempt(f"tkv doctor {options}")[1])

    def test_data_directory(self):
        """The table has all files. The member needs its log and its certificates, and creates the others again."""
        rows = re.findall(r"(?m)^\| (`.*?) \|", section("concepts.md", "Storage"))
        files = [re.findall(r"`(.+?)/?`", row) for row in rows]
        listed = sorted(name for row in files for name in row)
        until("it has these files", lambda: sorted(self.b.run(f"ls {DATA}/").split()) == listed, TIMEOUT_S)
        for row in files:
            self.b.run("systemctl stop twistedkv; mkdir away")
            self.b.run(f"cd {DATA}; mv $(ls -d {' '.join(row)} 2>/dev/null) /root/away")  # A stop deletes some files.
            if row in (["wal"], ["pki"]):
                self.assertEqual(self.b.attempt("systemctl start twistedkv")[0], 1)
                self.b.run(f"mv away/* {DATA}/")
            self.b.run(f"rm -r away; systemctl start twistedkv; cd {DATA}; ls {row[0]}")
            self.assertEqual(self.b.run("sudo tkv get greeting --print-value-only"), "hello\n")


class BackupSizeTests(SynchronousTestCase):
    def test_room_for_the_snapshots(self):
        """The size in the guide is enough for the snapshots of five weeks, and not much more."""
        allowed = int(re.search(r"(\d+) times", section("production.md", "Production setup"))[1])
        policy = parse_backup_keep(tomllib.loads(cluster_options("/mnt/backups"))["backup-keep"])
        kept, most = {}, 0
        for hour in range(1, 5 * 7 * 24):
            newest = PendingSnapshot(hour * 3600, hour * 3600, hour, hour, 1, 1, "1").as_backup(is_compressed=False)
            kept[newest] = BaseSnapshot(hour, 0, newest.name)
            most = max(most, len(kept))
            surplus = select_snapshots(list(kept), list(kept.values()), newest, policy).surplus
            kept = {backup: base for backup, base in kept.items() if backup.name not in surplus}
        self.assertIn(allowed - most, range(10))

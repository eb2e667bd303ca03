"""``tkv setup`` on empty machines. ``tests/system/docs/test_production_page.py`` follows the whole guide."""

import re
from pathlib import Path

from tests.support.servers.launchers.hosts import PYTHON, TKV, HostsCase

SETUP = f"sudo {TKV} setup"
FIRST = f"{SETUP} --backup-dir=/mnt/backups"
KEY = "/etc/twistedkv.d/encryption.key"


class SetupTests(HostsCase):
    def setUp(self):
        super().setUp()
        self.a = self.host("a")

    def assert_refused(self, host, command, cause):
        """The command fails, names the cause, and writes nothing."""
        before = host.files()
        status, output = host.attempt(command)
        self.assertNotEqual(status, 0, output)
        self.assertIn(cause, output)
        self.assertNotIn("Traceback", output)
        self.assertEqual(host.files(), before)

    def token(self, name):
        return re.search(r"tkv1\S+", self.a.run(f"sudo tkv member invite {name}"))[0]

    def test_mistakes_are_found_before_anything_is_written(self):
        self.a.run("mkdir /mnt/used /root/backups; touch /mnt/used/file")
        for options, cause in (
            ("", "--backup-dir"),
            ("--backup-dir=/mnt/missing", "/mnt/missing"),
            ("--backup-dir=/mnt/used", "/mnt/used"),
            ("--backup-dir=backups", "/root"),
            ("--backup-dir=/mnt/backups --address=10.0.0.250", "10.0.0.250"),
            ("--backup-dir=/mnt/backups --storage=sqlite:////mnt/kv.db", "--storage"),
            ("--backup-dir=/mnt/backups --storage=postgresql://kv@127.0.0.1/kv", "127.0.0.1"),
            ("--backup-dir=/mnt/backups --join=", "--join"),
            ("--join=tkv1abc", "--join"),
        ):
            self.assert_refused(self.a, f"{SETUP} {options}", cause)
        self.a.run("echo TWISTEDKV_NAME=a > /etc/default/twistedkv")
        self.assert_refused(self.a, FIRST, "TWISTEDKV_ADDRESS")

    def test_settings_that_the_unit_would_override_are_refused(self):
        member = "TWISTEDKV_NAME=a TWISTEDKV_ADDRESS=" + self.a.address
        for line in ("TWISTEDKV_DATA_DIR=/srv/kv", "ETCD_DATA_DIR=/srv/kv", "TWISTEDKV_CONFIG_FILE=/etc/kv.toml"):
            self.a.run(f"printf '%s\\n' {member} {line} > /etc/default/twistedkv")
            self.assert_refused(self.a, FIRST, line.partition("=")[0])
        self.a.run(f"printf '%s\\n' {member} TWISTEDKV_DATA_DIR=/var/lib/twistedkv/ > /etc/default/twistedkv")
        self.assert_refused(self.a, f"TWISTEDKV_DATA_DIR=/srv/kv {TKV} setup --backup-dir=/mnt/backups", "/srv/kv")
        self.a.run(FIRST)
        self.a.run("""echo 'data-dir = "/srv/kv"' >> /etc/twistedkv.d/cluster.toml""")
        self.assert_refused(self.a, SETUP, "data-dir")

    def use_python(self, home, *, command="ln -s"):
        """Base the environment on the Python in the directory ``home``."""
        self.a.run(f"rm /opt/twistedkv/bin/python; {command} {home}/{Path(PYTHON).name} /opt/twistedkv/bin/python")
        self.a.run(f"sed -i 's|^home.*|home = {home}|' /opt/twistedkv/pyvenv.cfg")

    def test_python_in_a_home_directory_is_refused(self):
        """All users can read this home directory, so only the unit's sandbox would keep the member from starting."""
        self.a.run("mkdir /root/python; mount --bind /run/python /root/python; ln -s /run/python /root/link")
        for home in ("/root/python/bin", "/root/link/bin"):
            self.use_python(home)
            self.assert_refused(self.a, FIRST, home)
        self.use_python("/root/python/bin", command="cp")
        self.assert_refused(self.a, FIRST, "/root/python/lib")

    def test_installation_that_only_root_can_run_is_refused(self):
        """It is also refused if the member is running, because it would fail at the next restart."""
        self.a.run("mkdir -p /opt/base/python; mount --bind /run/python /opt/base/python; ln -s base/python /opt/link")
        self.use_python("/opt/link/bin")
        self.a.run(FIRST)
        for path in ("/opt/base", "/opt/twistedkv/bin/twistedkv", "/opt/twistedkv/lib"):
            self.a.run(f"chmod go= {path}")
            self.assert_refused(self.a, FIRST, "/opt/base/python")
            self.a.run(f"chmod a+rX {path}")
        self.a.run(f"{FIRST}; systemctl restart twistedkv")

    def test_lines_that_systemd_ignores_are_refused(self):
        self.a.run("mkdir /etc/twistedkv.d")
        for path in ("/etc/twistedkv.d/s3.env", "/etc/default/twistedkv"):
            self.a.run(f"cat > {path}", f"TWISTEDKV_NAME=a\nexport B=2\nTWISTEDKV_ADDRESS={self.a.address}\n")
            self.assert_refused(self.a, FIRST, f"{path}: line 2")
            self.a.run(f"rm {path}")

    def test_empty_options_are_unset(self):
        self.a.run("cat > /etc/default/twistedkv", "TWISTEDKV_NAME=a\nTWISTEDKV_JOIN=\nTWISTEDKV_ADDRESS=\n")
        self.assert_refused(self.a, FIRST, "TWISTEDKV_ADDRESS")
        self.a.run(f"echo TWISTEDKV_ADDRESS={self.a.address} >> /etc/default/twistedkv")
        self.assert_refused(self.a, FIRST, "TWISTEDKV_JOIN")  # An empty token needs a choice of the cluster.
        self.a.run(f"echo TWISTEDKV_INITIAL_CLUSTER_STATE=new >> /etc/default/twistedkv; {FIRST}")

    def test_password_command_has_the_path_of_a_service(self):
        """The command runs before the connection to the database fails."""
        script = "#!/bin/sh\necho $USER | tee /mnt/out/user\n"
        self.a.run("mkdir -m 777 /mnt/out; install /dev/stdin /usr/local/bin/print-token", script)
        options = ("NAME=a", f"ADDRESS={self.a.address}", "STORAGE=postgresql://kv@127.0.0.1/kv")
        lines = [f"TWISTEDKV_{option}\n" for option in (*options, "STORAGE_PASSWORD_COMMAND=print-token")]
        self.a.run("cat > /etc/default/twistedkv", "".join(lines))
        self.assert_refused(self.a, FIRST, "127.0.0.1")
        self.assertEqual(self.a.run("cat /mnt/out/user"), "twistedkv\n")

    def test_key_command_has_the_variables_of_the_service(self):
        self.a.run(FIRST)
        self.a.run("sed -i /^encryption-key-file/d /etc/twistedkv.d/cluster.toml")
        self.a.run("cat >> /etc/default/twistedkv", f"TWISTEDKV_ENCRYPTION_KEY_COMMAND=print-key\nSOURCE={KEY}\n")
        self.a.run("install /dev/stdin /mnt/print-key", '#!/bin/sh\ncat "$SOURCE"\n')
        self.assert_refused(self.a, f"SOURCE={KEY} PATH=/mnt:$PATH tkv setup", "--encryption-key-command")
        self.a.run("mv /mnt/print-key /usr/local/bin; sudo tkv setup; systemctl restart twistedkv")

    def test_second_run_changes_nothing(self):
        self.a.run(FIRST)
        before, process = self.a.files(), self.a.run("cat /run/twistedkv.pid")
        for command in (FIRST, "sudo tkv setup"):
            self.a.run(command)
        self.assertEqual((self.a.files(), self.a.run("cat /run/twistedkv.pid")), (before, process))
        self.assert_refused(self.a, f"{FIRST} --name=other", "/etc/default/twistedkv")
        self.assert_refused(self.a, f"{SETUP} --backup-dir=/mnt", "cluster.toml")
        self.a.run(f"echo garbage > {KEY}")
        self.assert_refused(self.a, FIRST, KEY)
        self.a.run(f"mv {KEY} /root")
        self.assert_refused(self.a, FIRST, KEY)

    def test_edited_files_are_kept(self):
        """The unit's own additions follow an edited backup directory, whose name needs quotes."""
        self.a.run(FIRST)
        self.a.run("mkdir '/mnt/50% \"new\"'; echo '# mine' >> /etc/systemd/system/twistedkv.service")
        self.a.run("""sed -i "s|^backup-dir.*|backup-dir = '/mnt/50% \\"new\\"'|" /etc/twistedkv.d/cluster.toml""")
        edited = "cat /etc/twistedkv.d/cluster.toml /etc/systemd/system/twistedkv.service"
        before = self.a.run(edited)
        self.a.run("sudo tkv setup")
        self.assertEqual(self.a.run(edited), before)
        self.assertIn(r'ReadWritePaths="-/mnt/50%% \"new\""', self.a.run("cat /etc/systemd/system/*.d/10-setup.conf"))
        self.assertEqual(self.a.run("stat -c %U /mnt/50*"), "twistedkv\n")

    def test_missing_mount_does_not_get_backups(self):
        self.a.run(FIRST)
        self.a.run("mount -t tmpfs -o mode=755 empty /mnt/backups; sudo tkv setup")
        self.assertEqual(self.a.run("stat -c %U /mnt/backups"), "root\n")

    def test_dry_run_prints_a_script_that_does_the_same(self):
        before = self.a.files()
        script = self.a.run(f"{FIRST} --dry-run")
        self.assertEqual(self.a.files(), before)
        self.a.run("cat > script; sh script", script)
        self.assertIn("true", self.a.run("sudo tkv auth status"))
        before = self.a.files()
        self.a.run(FIRST)
        self.assertEqual(self.a.files(), before)

    def test_says_when_the_threshold_stays_off(self):
        """A member with data, such as a restored one, gets new options without the threshold."""
        self.assertNotIn("threshold", self.a.run(FIRST))
        self.a.run("rm /etc/twistedkv.d/cluster.toml")
        for command in (FIRST, SETUP):
            self.assertIn("auto-compaction-threshold", self.a.run(command))
        self.a.run("sed -i 's/threshold = 0/threshold = 80/' /etc/twistedkv.d/cluster.toml")
        self.assertNotIn("threshold", self.a.run(SETUP))

    def test_join_is_repeated_after_failures(self):
        self.a.run(FIRST)
        b, token = self.host("b"), self.token("b")
        self.assert_refused(b, f"{SETUP} --join {token}", "/etc/twistedkv.d")
        self.copy_shared_directory(self.a, b)
        for command in (SETUP, FIRST):
            self.assert_refused(b, command, "--join")
        self.assert_refused(self.host("c"), FIRST, "already has backups")

        b.run(f"head -c 32 /dev/urandom | base64 > {KEY}")
        status, output = b.attempt(f"{SETUP} --join {token}")
        self.assertEqual(status, 1)
        self.assertIn("encrypts", output)  # the member's own reason
        self.assertNotEqual(b.attempt("systemctl is-enabled twistedkv")[0], 0)
        self.assertIn("encrypts", b.attempt(f"{SETUP} --address={b.address}")[1])  # it does not start its own cluster

        self.copy_shared_directory(self.a, b)
        token = self.token("b")
        b.run(f"echo {token} > invitation; {SETUP} --join invitation")
        self.assertEqual(b.run("sudo tkv member list").count("started"), 2)
        self.assertIn(b.address, b.run("cat /etc/default/twistedkv"))
        before = b.files()
        b.run(f"{SETUP} --join {token}")
        self.assertEqual(b.files(), before)
        self.assert_refused(b, f"{SETUP} --join {self.token('c')}", "already has a member")

    def form_cluster(self, network, addresses):
        """Two machines form a cluster at these addresses, after the shell command ``network`` with their number."""
        b = self.host("b")
        for number, host in enumerate((self.a, b), 1):
            host.run(network.format(number))
        self.a.run(FIRST)
        self.copy_shared_directory(self.a, b)
        b.run(f"{SETUP} --join {self.token('b')}")
        self.assertEqual(sorted(re.findall(r"https://(\S+):2380", b.run("sudo tkv member list"))), addresses)
        self.assertEqual(b.run("sudo tkv endpoint health --cluster").count("is healthy"), 2)

    def test_only_ipv6(self):
        self.form_cluster(
            "ip -4 address flush eth0; ip address add fd00::{}/64 dev eth0 nodad", ["[fd00::1]", "[fd00::2]"]
        )

    def test_both_versions_of_ip(self):
        self.form_cluster("ip address add fd00::{}/64 dev eth0 nodad", ["10.0.0.100", "10.0.0.101"])

    def test_without_ipv6(self):
        self.form_cluster("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6", ["10.0.0.100", "10.0.0.101"])

    def test_only_root_is_the_administrator(self):
        self.a.run(FIRST)
        for command in (f"{TKV} user list", f"cat {KEY}", "cat /etc/default/twistedkv"):
            status, output = self.a.attempt(
                f"cd /; HOME=/ setpriv --reuid=65534 --regid=65534 --clear-groups {command}"
            )
            self.assertNotEqual(status, 0, output)
        self.assertIn("root", self.a.run("sudo tkv user list"))

    def test_hung_member_leaves_a_stack(self):
        """The journal gets priorities and no second timestamp, and the stack after the watchdog's signal."""
        self.a.run(FIRST)
        self.assertRegex(self.a.run("cat /run/journal"), r"\A(<[2-7]>(?!\d{4}-).*\n)+\Z")
        self.a.run("kill -ABRT $(cat /run/twistedkv.pid); systemctl stop twistedkv")
        self.assertIn('File "', self.a.run("cat /run/journal"))

    def test_commands_get_the_variables_of_the_bucket(self):
        """Nothing listens at this endpoint, so each command names it in its error."""
        variables = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\nAWS_ENDPOINT_URL=http://127.0.0.1:9\n"
        self.a.run("mkdir /etc/twistedkv.d; cat > /etc/twistedkv.d/s3.env", variables)
        run = "sudo AWS_EC2_METADATA_DISABLED=true"
        self.assert_refused(self.a, f"{run} {TKV} setup --backup-dir=s3://backups/kv", "127.0.0.1:9")
        self.a.run(FIRST)
        for command in ("snapshot list", "snapshot verify", "revert key --to=2 --from-backup"):
            self.assert_refused(self.a, f"{run} tkv {command} s3://backups/kv", "127.0.0.1:9")

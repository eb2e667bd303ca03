"""The commands in ``docs/production.md`` and ``docs/upgrading.md``, and those that they print, work on new machines."""

import re
from base64 import b64encode
from datetime import UTC, datetime, timedelta

from tests.support.manual.documentation import blocks, section
from tests.support.manual.productionpage import ProductionCase
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.hosts import PYTHON, TIMEOUT_S, TKV

SECRET = "a-value-that-must-stay-secret"
PASSWORD = "a-password-that-must-stay-secret"
KEY = "/etc/twistedkv.d/encryption.key"
# The machines have no package index, so a new environment gets a stand-in for pip. That records its arguments, and
# copies the programs of the previous environment.
NEW_PYTHON = f'#!/bin/sh -e\n{PYTHON} "$@" --without-pip\ncp /root/pip /opt/twistedkv/bin\n'
PIP = """#!/bin/sh -e
echo "$*" > /opt/twistedkv/pip-arguments
cd /opt/twistedkv.previous
cp --parents bin/tkv bin/twistedkv lib/*/site-packages/checkout.pth /opt/twistedkv
"""


class ProductionPageTests(ProductionCase):
    def files_with(self, text):
        directories = [self.backups, *(host.disk for host in self.hosts.values())]
        files = [path for top in directories for path in top.rglob("*") if path.is_file() and not path.is_symlink()]
        forms = (text.encode(), b64encode(text.encode())[:-4])
        return {path for path in files if any(form in path.read_bytes() for form in forms)}

    def test_guide(self):
        require("etcdctl", package="etcd-client")
        self.form_cluster()
        self.assertLessEqual(len(self.commands), 8)
        self.assert_healthy()

        shop = self.host("shop")
        shop.run(f"ln -s {TKV} /usr/local/bin")
        self.follow("Add teams")
        self.assertNotEqual(shop.attempt("tkv put teams/blog/theme dark")[0], 0)
        shop.run(f"tkv put teams/shop/secret {SECRET}")
        self.use_etcdctl(shop)
        self.host("b").run(f"sudo tkv user add ann:{PASSWORD}")

        self.recover_prefix(shop)
        self.replace_machine()
        self.follow("Change options")
        self.assert_healthy()
        self.upgrade()
        self.assertEqual(shop.run("tkv get teams/shop/secret --print-value-only"), f"{SECRET}\n")

        key = self.a.run(f"cat {KEY}")
        shared = self.a.run("tar -C /etc -cf - twistedkv.d | base64")
        self.follow("Uninstall")
        self.a.power_off()
        self.follow("Recover from quorum loss", surviving="d")
        self.assertNotIn("FORCE_NEW_CLUSTER", self.host("d").run("cat /etc/default/twistedkv"))
        self.assertEqual(self.host("d").run("sudo tkv put alone yes; sudo tkv member list").count("started"), 1)
        for host in self.hosts.values():
            host.power_off()
        self.assertEqual(self.files_with(SECRET) | self.files_with(PASSWORD), set())
        self.assertEqual(self.files_with(key.strip()), {self.host(name).disk / KEY[1:] for name in "acd"})
        self.assertEqual([path for path in self.files_with("PRIVATE KEY") if path.is_relative_to(self.backups)], [])
        self.restore_cluster(shared)

    def recover_prefix(self, shop):
        before = (datetime.now(UTC) + timedelta(seconds=2)).replace(microsecond=0)
        until("that time has passed", lambda: datetime.now(UTC) > before + timedelta(seconds=1))
        revision = re.search(r'"revision":\s*(\d+)', shop.run("tkv del --prefix teams/shop/ -w json"))[1]
        self.a.run(f"sudo tkv compaction {revision}")
        status, output = self.a.attempt(f"sudo tkv revert --prefix teams/shop/ --to {before.isoformat()} --yes")
        self.assertEqual(status, 1)
        self.assertIn("--from-backup", output)
        verify = f"sudo tkv snapshot verify /mnt/backups --rev={revision}"
        until("the backups have the deletion", lambda: self.a.attempt(verify)[0] == 0, TIMEOUT_S)
        self.follow("Recover a prefix", **{"14:05": f"{before.isoformat()} --yes"})

    def replace_machine(self):
        self.host("c").power_off()
        self.follow("Replace a machine")
        output, _ = self.waiting.communicate(timeout=TIMEOUT_S)
        self.assertEqual(self.waiting.returncode, 0, output)
        self.assertIn(self.host("d").address, self.host("d").run("sudo tkv member list"))

    def upgrade(self):
        """Each member gets a new environment, and one of them then returns to its old one."""
        (install,) = blocks(section("production.md", "Install"))
        extras = re.search(r"pip install '(.+)'", install.script)[1]
        self.follow("Upgrade a cluster", page="upgrading.md", only=slice(1), any="a")
        self.a.run("sudo tkv snapshot status before-upgrade.db")
        for name in "dba":
            host = self.host(name)
            host.run("install /dev/stdin /usr/local/bin/python3.14", NEW_PYTHON)
            host.run("install /dev/stdin /root/pip", PIP)
            self.follow("Upgrade a cluster", page="upgrading.md", only=slice(1, None), each=name)
            self.assertEqual(host.run("cat /opt/twistedkv/pip-arguments"), f"install {extras}\n")
        self.follow("Roll back", page="upgrading.md", each="d")
        self.assertEqual(self.host("d").run("ls /opt; find /opt -name pip-arguments"), "twistedkv\n")
        self.assert_healthy("leader changes")

    def use_etcdctl(self, shop):
        """The commands in ``docs/etcd-clients.md`` work with the addresses of all members."""
        invite, login = blocks(section("etcd-clients.md", "Get the files"))
        (etcdctl,) = blocks(section("etcd-clients.md", "etcdctl"))
        self.a.run(f"sudo {invite.script}")
        shop.run(f"cat > invitation.txt; {login.script}", self.a.run("cat invitation.txt"))
        urls = ",".join(re.findall(r"https://\S+:2379", self.a.run("sudo tkv member list")))
        self.assertEqual(shop.run(etcdctl.script.replace("https://127.0.0.1:2379", urls)), etcdctl.output)

    def restore_cluster(self, shared):
        new = self.host("e", 5)
        new.run("base64 -d | tar -C /etc -xf -", shared)
        self.assertNotIn("threshold", self.follow("Restore a lost cluster"))
        self.assertIn("\nauto-compaction-threshold = 80\n", new.run("cat /etc/twistedkv.d/cluster.toml"))
        self.assertEqual(new.run("sudo tkv get teams/shop/secret --print-value-only"), f"{SECRET}\n")
        self.assertIn("tkv setup --join", new.run("sudo tkv member invite f"))

"""``render`` as in a container: with bind mounts, and in a user namespace."""

import os
import subprocess
import sys

from twisted.trial.unittest import SkipTest

from tests.support.security.acls import ACL, acl, rules_of
from tests.system.client.programs import ProgramCase


class ContainerTests(ProgramCase):
    longest_s = 120.0

    def setUp(self) -> None:
        if subprocess.call(["unshare", "-Urm", "mount", "--bind", "/tmp", "/tmp"], stderr=subprocess.DEVNULL):
            raise SkipTest("this machine allows no user namespaces with mounts")
        super().setUp()
        for name in ("etc", "tmp"):
            (self.directory / name).mkdir()
        (self.directory / "template").write_text("new\n")
        self.out = self.directory / "etc" / "out"
        self.out.write_text("the old one\n")

    def contained(self, script: str) -> list[str]:
        """The lines that a script prints, in which ``render`` writes ``etc/out``."""
        render = (
            f'render() {{ "$0" -m twistedkv.cli --endpoints={self.server.endpoint} render template etc/out "$@"; }}'
        )
        return subprocess.check_output(
            ["unshare", "-Urm", "sh", "-c", f"{render}\n{script}", sys.executable],
            cwd=self.directory,
            env={**os.environ, "TMPDIR": str(self.directory.absolute() / "tmp")},
            stderr=subprocess.DEVNULL,
            text=True,
        ).splitlines()

    def check_bind_mount(self, setup: str) -> None:
        outside = self.directory / "outside"
        outside.write_text("outside\n")
        lines = self.contained(
            f"""{setup} mount --bind outside etc/out
            render -- sh -c 'cat outside; false'; cat outside
            render -- sh -c 'kill -9 $PPID'
            render --check 'cat {{}}; false'; cat outside
            render -- echo reloaded"""
        )
        self.assertEqual(lines, ["new", "outside", "new", "outside", "reloaded"])
        self.assertEqual(outside.read_text(), "new\n")
        self.assertEqual([*self.out.parent.iterdir(), *(self.directory / "tmp").iterdir()], [self.out])

    def test_bind_mount(self) -> None:
        """The file is written, and comes back after a failed reload, or after a kill and a failed check."""
        self.check_bind_mount("")

    def test_read_only_directory(self) -> None:
        """The same holds if nothing else can be written in its directory."""
        self.check_bind_mount("mount --bind etc etc; mount -o remount,bind,ro etc;")

    def test_unmapped_ids(self) -> None:
        """The file keeps an ACL and a group that the container does not know, also through a failed check."""
        os.setxattr(self.out, ACL, acl(user=4, group=0, mask=4))
        if os.getuid() == 0:
            os.chown(self.out, 0, 100)
        before = rules_of(self.out)
        lines = self.contained("render --check 'cat etc/out; false'; cat etc/out; render; cat etc/out")
        self.assertEqual((lines, rules_of(self.out)), (["new", "the old one", "new"], before))

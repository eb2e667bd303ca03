"""The file that ``render`` writes."""

import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.acls import ACL, DEFAULT_ACL, acl, rules_of
from tests.support.security.privacy import umask
from twistedkv.agent.templates.output import OutputFile
from twistedkv.cli.failures import CommandError
from twistedkv.files.access import FilePermissions
from twistedkv.files.private import replace_file


def _failing(number: int) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return fail


class _Case(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        self.path.write_bytes(b"the old one")
        self.path.chmod(0o640)

    def write(self, content: bytes = b"new", mode: int | None = None) -> bool:
        file = OutputFile(path=self.path, reactor=MemoryReactorClock(), check="", reload=(), timeout_s=1, mode=mode)
        changed: bool = self.successResultOf(Deferred.fromCoroutine(file.write(content)))
        self.assertEqual((self.path.read_bytes(), list(self.path.parent.glob(".*"))), (content, []))
        return changed

    def mode(self) -> int:
        return stat.S_IMODE(self.path.stat().st_mode)


class OutputTests(_Case):
    def test_attributes(self) -> None:
        """A new file takes the place of the old one, with its ACL and other attributes."""
        os.setxattr(self.path, ACL, acl(user=4, group=0, mask=4))
        os.setxattr(self.path, "user.origin", b"a")
        before, inode = rules_of(self.path), self.path.stat().st_ino
        self.write()
        self.assertEqual(rules_of(self.path), before)
        self.assertNotEqual(self.path.stat().st_ino, inode)

    def test_default_acl(self) -> None:
        """A directory's default ACL is not added, and the hidden file is unreadable until it is rid of that."""
        os.setxattr(self.path.parent, DEFAULT_ACL, acl(user=4, group=4, mask=4))
        before, inode, modes, remove = rules_of(self.path), self.path.stat().st_ino, [], os.removexattr

        def observe(descriptor: int, name: str) -> None:
            remove(descriptor, name)
            modes.append(os.stat(descriptor).st_mode & 0o444)

        self.patch(os, "removexattr", observe)
        self.write()
        self.assertEqual((rules_of(self.path), modes), (before, [0]))
        self.assertNotEqual(self.path.stat().st_ino, inode)

    def test_mode(self) -> None:
        """The mode is set whatever the umask, on an unchanged file without a reload, and limits an ACL."""
        self.path.unlink()
        with umask(0o077):
            self.assertEqual((self.write(mode=0o644), self.mode()), (True, 0o644))
        self.assertEqual((self.write(mode=0o600), self.mode()), (False, 0o600))
        os.setxattr(self.path, ACL, acl(user=6, group=0, mask=6))
        self.write(b"newer", mode=0o640)
        self.assertEqual(os.getxattr(self.path, ACL), acl(user=6, group=0, mask=4))

    def test_hard_link(self) -> None:
        """All names of the file get the new content and mode."""
        other = self.path.with_name("other")
        other.hardlink_to(self.path)
        self.write(mode=0o604)
        self.assertEqual((other.read_bytes(), self.mode()), (b"new", 0o604))

    def test_own_link_after_a_kill(self) -> None:
        """The hidden second name of the old file is no reason to overwrite it."""
        self.path.with_name(f".{self.path.name}.old").hardlink_to(self.path)
        self.path.with_name(f".{self.path.name}.pending").touch()
        with self.path.open("rb") as reader:
            self.write()
            self.assertEqual(reader.read(), b"the old one")

    def test_rules_cannot_be_copied(self) -> None:
        """The file is then overwritten, and keeps them."""
        os.setxattr(self.path, ACL, acl(user=4, group=0, mask=4))
        before = rules_of(self.path)
        self.patch(os, "setxattr", _failing(errno.EINVAL))
        self.write()
        self.assertEqual(rules_of(self.path), before)

    def test_readers_are_not_shut_out(self) -> None:
        """A file whose ACL cannot be copied, and that cannot be overwritten either, stays as it is."""
        os.setxattr(self.path, ACL, acl(user=4, group=0, mask=4))
        before = rules_of(self.path)
        self.patch(os, "setxattr", _failing(errno.EINVAL))
        self.patch(os, "access", lambda path, _: path != self.path)
        file = OutputFile(path=self.path, reactor=MemoryReactorClock(), check="", reload=(), timeout_s=1)
        self.failureResultOf(Deferred.fromCoroutine(file.write(b"new")), CommandError)
        self.assertEqual((self.path.read_bytes(), rules_of(self.path)), (b"the old one", before))
        self.write(mode=0o600)

    def test_public_file_is_replaced_if_it_cannot_be_overwritten(self) -> None:
        self.path.chmod(0o644)
        os.setxattr(self.path, "user.origin", b"a")
        self.patch(os, "setxattr", _failing(errno.EINVAL))
        self.patch(os, "access", lambda path, _: path != self.path)
        self.write()
        self.assertEqual(self.mode(), 0o644)

    def test_mount_point(self) -> None:
        """A file that nothing can be renamed to is overwritten."""
        replace = Path.replace
        busy = _failing(errno.EBUSY)
        self.patch(os, "link", _failing(errno.EXDEV))
        self.patch(Path, "replace", lambda old, new: busy() if new == self.path else replace(old, new))
        self.write()


class AccessTests(_Case):
    def replaced_mode(self, **fields: Any) -> int:
        rules = {"user": os.getuid(), "group": os.getgid(), "attributes": {}} | fields
        replace_file(self.path, b"", permissions=FilePermissions(**rules))
        return self.mode()

    def test_lost_group(self) -> None:
        """The new group and others get what both had before."""
        self.patch(os, "fchown", _failing(errno.EINVAL))
        for group in (None, os.getgid() + 1):
            for before, after in ((0o640, 0o600), (0o664, 0o644), (0o604, 0o600), (0o2755, 0o755)):
                self.assertEqual(self.replaced_mode(mode=before, group=group), after)

    def test_lost_user(self) -> None:
        """The mode stays, but a program does not run as the new owner."""
        self.assertEqual(self.replaced_mode(mode=0o4750, user=None), 0o750)
        self.assertEqual(self.replaced_mode(mode=0o4750), 0o4750)

    def test_lost_attributes(self) -> None:
        """A user whom the ACL or a label has shut out stays out."""
        self.patch(os, "setxattr", _failing(errno.EPERM))
        self.assertEqual(
            self.replaced_mode(mode=0o644, attributes={ACL: acl(user=0, group=4, mask=4, others=4)}), 0o600
        )
        self.assertEqual(self.replaced_mode(mode=0o644, attributes={"security.selinux": b"secret_t"}), 0o600)
        self.assertEqual(self.replaced_mode(mode=0o644, attributes={"user.origin": b"a"}), 0o644)

"""Reads and copies file permissions, so that a file that replaces another gets the same ones."""

import errno
import os
import stat
import struct
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final

_ACL: Final = "system.posix_acl_access"
# These attributes are not valid for a file with other content.
_OF_CONTENT: Final = ("security.capability", "security.ima", "security.evm")
# The prefixes of attributes that restrict access: SELinux, Smack, and the ACLs of NFS.
_RULES: Final = ("security.", "system.")

# An ACL is a version and then entries of tag, permissions and ID. Source: linux/posix_acl_xattr.h
_ACL_HEADER_BYTES: Final = 4
_ACL_ENTRY: Final = struct.Struct("<HHI")
_ACL_OWNER: Final = 0x01
_ACL_MASK: Final = 0x10
_ACL_OTHERS: Final = 0x20

_ALL_IDS: Final = ["0", "0", "4294967295"]  # The map of a process outside of any user namespace.


@dataclass(frozen=True, slots=True)
class FilePermissions:
    """The mode, owner, group and extended attributes of a file. The attributes include its ACL and SELinux label.

    Attributes:
        user, group: None if this process cannot know it, because its user namespace may lack the ID.
    """

    mode: int
    user: int | None
    group: int | None
    attributes: Mapping[str, bytes]

    @classmethod
    def of(cls, file: Path | int) -> FilePermissions:
        """The permissions of a path or a descriptor. Raises OSError if they cannot be read."""
        found = os.stat(file)
        return cls(
            mode=stat.S_IMODE(found.st_mode),
            user=_known_id(found.st_uid, "uid"),
            group=_known_id(found.st_gid, "gid"),
            attributes=_attributes(file),
        )

    def with_mode(self, mode: int) -> FilePermissions:
        """The permissions after ``chmod``. With an ACL, the group's bits are the most that any of its entries gives."""
        attributes = dict(self.attributes)
        if _ACL in attributes:
            changed = {_ACL_OWNER: mode >> 6 & 7, _ACL_MASK: mode >> 3 & 7, _ACL_OTHERS: mode & 7}
            entries = (_ACL_ENTRY.pack(tag, changed.get(tag, bits), who) for tag, bits, who in self._acl_entries())
            attributes[_ACL] = attributes[_ACL][:_ACL_HEADER_BYTES] + b"".join(entries)
        return replace(self, mode=mode, attributes=attributes)

    def matches(self, other: FilePermissions) -> bool:
        """Whether the two are known to be equal, apart from their modes."""
        return self.user is not None and self.group is not None and self.with_mode(other.mode) == other

    def give_to(self, file: BinaryIO) -> None:
        """Set these permissions on a new private file, as far as this process may. At no step does anybody gain access.

        If the group or the ACL cannot be set, others get only what all of them had. If a label cannot be set, they get
        nothing. It takes no name, because if root does this in a user's directory, that user could put a link there.
        """
        file.flush()  # A later write would clear the bits for setuid and setgid.
        if not hasattr(os, "fchown"):  # On Windows, a new file gets the permissions of its directory.
            return
        descriptor, mode = file.fileno(), self.mode
        inherited = _attributes(descriptor)
        if sys.platform == "linux" and _ACL in inherited:
            # The ACL is inherited from the directory, and the mode would bring its entries into force.
            os.removexattr(descriptor, _ACL)
        has_group = self.group is not None and _change_owner(descriptor, -1, self.group)
        lost = [
            name
            for name, value in self.attributes.items()
            if name != _ACL and inherited.get(name) != value and not _set_attribute(descriptor, name, value)
        ]
        if any(name.startswith(_RULES) for name in lost):
            mode &= stat.S_IRWXU
        elif not has_group or not self._give_acl(descriptor):
            mode = self._common_mode()
        os.fchmod(descriptor, mode & ~(stat.S_ISUID | stat.S_ISGID))
        # Change the owner last, because that ends our own rights.
        has_user = self.user is not None and _change_owner(descriptor, self.user, -1)
        if has_user and mode & (stat.S_ISUID | stat.S_ISGID):
            os.fchmod(descriptor, mode)

    def _give_acl(self, descriptor: int) -> bool:
        return _ACL not in self.attributes or _set_attribute(descriptor, _ACL, self.attributes[_ACL])

    def _common_mode(self) -> int:
        """A mode that gives the group and others only what everybody but the owner has now."""
        common = self.mode >> 3 & self.mode & 7
        for tag, bits, _ in self._acl_entries():
            if tag != _ACL_OWNER:
                common &= bits
        return self.mode & stat.S_IRWXU | common << 3 | common

    def _acl_entries(self) -> list[tuple[int, int, int]]:
        return list(_ACL_ENTRY.iter_unpack(self.attributes.get(_ACL, b"")[_ACL_HEADER_BYTES:]))


def _known_id(number: int, kind: str) -> int | None:
    """Treat the ID of ``nobody`` as unknown: a user namespace shows it for each ID that it lacks."""
    with suppress(OSError):  # There is no /proc.
        is_nobody = number == int(Path(f"/proc/sys/kernel/overflow{kind}").read_text())
        if is_nobody and Path(f"/proc/self/{kind}_map").read_text().split() != _ALL_IDS:
            return None
    return number


def _attributes(file: Path | int) -> dict[str, bytes]:
    if sys.platform != "linux" or not hasattr(os, "listxattr"):
        return {}
    try:
        return {name: os.getxattr(file, name) for name in os.listxattr(file) if name not in _OF_CONTENT}
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.ENOSYS):
            raise
        return {}


def _set_attribute(descriptor: int, name: str, value: bytes) -> bool:
    if sys.platform != "linux":
        return False
    try:
        os.setxattr(descriptor, name, value)
    except OSError as error:
        _raise_unless_refused(error)
        return False
    return True


def _change_owner(descriptor: int, user: int, group: int) -> bool:
    found = os.fstat(descriptor)
    if user == found.st_uid or group == found.st_gid:  # Some file systems refuse even a change to the current owner.
        return True
    try:
        os.fchown(descriptor, user, group)
    except OSError as error:
        _raise_unless_refused(error)
        return False
    return True


def _raise_unless_refused(error: OSError) -> None:
    """Raise an error unless it is a refusal. A full disk is no reason to give up a permission."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EIO):
        raise error

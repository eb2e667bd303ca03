"""Access control lists of files, without the programs for them."""

import os
import struct
from pathlib import Path

ACL = "system.posix_acl_access"
DEFAULT_ACL = "system.posix_acl_default"


def acl(*, user: int, group: int, mask: int, others: int = 0) -> bytes:
    """The attribute for these permissions. The owner can read and write, and ``user`` is for the user with ID 33."""
    entries = [(0x01, 6, -1), (0x02, user, 33), (0x04, group, -1), (0x10, mask, -1), (0x20, others, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)


def rules_of(path: Path) -> object:
    """All that decides who may access a file."""
    found = path.stat()
    return found.st_mode, found.st_uid, found.st_gid, {name: os.getxattr(path, name) for name in os.listxattr(path)}

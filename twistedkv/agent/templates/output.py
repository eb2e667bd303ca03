"""Writes the output file of ``render``.

A new file is renamed to it, so that a reader never sees half of a change. It is overwritten in place only where that
cannot be done or would lose something: it is a mount point, its directory is read-only, it has other hard links, or
this process cannot give its access rules to a new file.
If the directory is read-only, the hidden files and the file for ``--check`` are in a private temporary directory.
If this process can neither copy the rules nor write the file, the new file gives nobody else more access.
"""

import errno
import hashlib
import os
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from twistedkv.agent.errors import CommandError, ExitStatus
from twistedkv.agent.supervisor import run_step
from twistedkv.files.access import FilePermissions
from twistedkv.files.private import OTHERS, creating, overwrite_file, sync_directory
from twistedkv.scheduling.reactor import Reactor

# These are tried after $TMPDIR. A read-only container can still write to the last one.
_TEMPORARY_DIRECTORIES: Final = ("/tmp", "/dev/shm")


@dataclass(frozen=True, slots=True)
class _Hidden:
    """The temporary files of one write. Their names begin with a dot, so that ``include conf.d/*`` skips them.

    Attributes:
        old: the last file that was accepted, from the replacement until the reload has succeeded.
        pending: an empty file that tells the next start that a reload is missing.
    """

    new: Path
    old: Path
    pending: Path

    @classmethod
    def inside(cls, directory: Path, name: str) -> _Hidden:
        return cls(*(directory / f".{name}.{end}" for end in ("new", "old", "pending")))


@dataclass(kw_only=True)
class OutputFile:
    """The output file of a template, with the commands that check it and make a program read it.

    Attributes:
        mode: the file's mode. With None, the old file's mode is kept, and a first file's mode follows the umask.
    """

    path: Path
    reactor: Reactor
    check: str
    reload: Sequence[str]
    timeout_s: float
    mode: int | None = None

    async def write(self, content: bytes) -> bool:
        """Replace the file unless it has this content. Returns whether the program has got a new one.

        Raises:
            CommandError, OSError: the file is as it was.
        """
        before = self.path.read_bytes() if self.path.exists() else None
        with _hidden_files(self.path) as hidden:
            if before == content and not hidden.pending.exists() and self._set_mode():
                return False
            await self._change(hidden, before, content)
        return True

    def _set_mode(self) -> bool:
        """Give the file the requested mode. Returns False if that is not permitted, or the file is a symbolic link."""
        if self.mode is not None and self.mode != _mode_of(self.path):
            if self.path.is_symlink():  # The link was put here since the start, and root must not follow it.
                return False
            try:
                self.path.chmod(self.mode)
            except PermissionError:
                return False
        return True

    async def _change(self, hidden: _Hidden, before: bytes | None, content: bytes) -> None:
        permissions = None if before is None else FilePermissions.of(self.path)
        is_pending = hidden.pending.exists()
        # A new file without a predecessor stays once it has passed the check: the program may need it to start.
        may_stay = False
        # In these cases, ``hidden.old`` was left by a process that was killed before the replacement.
        if not is_pending or _is_same_file(hidden.old, self.path):
            hidden.old.unlink(missing_ok=True)
        try:
            self._prepare(hidden.new, content, permissions)
            if "{}" in self.check:
                await self._run("check", ["sh", "-c", self.check.replace("{}", shlex.quote(str(hidden.new)))])
            in_place = self._prefers_in_place(hidden.new)
            if permissions is not None and self.mode is None and not in_place:
                self._check_readers(FilePermissions.of(hidden.new), permissions)
            if permissions is not None and not hidden.old.exists():
                self._keep_old(hidden.old, permissions, in_place)
            hidden.pending.touch(0o600)
            self._install(hidden.new, in_place, self.mode)
            if self.check and "{}" not in self.check:
                await self._run("check", ["sh", "-c", self.check])
            may_stay = is_pending = True
            if self.reload:
                await self._run("reload", self.reload)
        except BaseException:
            hidden.new.unlink(missing_ok=True)
            if hidden.old.exists():
                self._restore(hidden.old, permissions)  # If this fails too, the old file is kept for the next attempt.
            elif before is None and not may_stay:
                self.path.unlink(missing_ok=True)
            if not is_pending:
                hidden.pending.unlink(missing_ok=True)
            raise
        hidden.pending.unlink(missing_ok=True)
        hidden.old.unlink(missing_ok=True)

    def _prepare(self, new: Path, content: bytes, permissions: FilePermissions | None) -> None:
        """Write the new file, with the access rules of the old one if there is one."""
        if permissions is not None:
            _create(new, content, permissions if self.mode is None else permissions.with_mode(self.mode))
            return
        new.unlink(missing_ok=True)
        with creating(new, 0o666 if self.mode is None else self.mode) as file:
            file.write(content)
            if self.mode is not None:
                os.fchmod(file.fileno(), self.mode)  # Set the exact mode, regardless of the umask.

    def _prefers_in_place(self, source: Path) -> bool:
        """Whether to copy ``source`` into the file, instead of renaming it."""
        if source.parent != self.path.parent:
            return True
        if self.path.is_symlink() or not os.access(self.path, os.W_OK):
            return False
        found = self.path.stat()
        if self.mode not in (None, stat.S_IMODE(found.st_mode)) and not _may_change_mode(self.path):
            return False
        return found.st_nlink > 1 or not FilePermissions.of(source).matches(FilePermissions.of(self.path))

    def _keep_old(self, old: Path, permissions: FilePermissions, in_place: bool) -> None:
        if not in_place:
            # This fails if the file is another user's or a mount point, or if there are no hard links.
            with suppress(OSError):
                os.link(self.path, old)
                return
        partial = old.with_suffix(".part")  # After a kill, half a copy must not be taken for the old file.
        _create(partial, self.path.read_bytes(), permissions)
        partial.replace(old)
        sync_directory(old.parent)

    def _install(self, source: Path, in_place: bool, mode: int | None) -> None:
        """Give the file the content of ``source``, which is gone afterwards."""
        if not in_place:
            try:
                source.replace(self.path)
            except OSError as error:
                if error.errno != errno.EBUSY:  # EBUSY is the only sure sign of a bind mount.
                    raise
            else:
                sync_directory(self.path.parent)
                return
        overwrite_file(self.path, source.read_bytes(), mode)
        source.unlink()

    def _restore(self, old: Path, permissions: FilePermissions | None) -> None:
        mode = None if permissions is None else permissions.mode
        is_untouched = self.path.exists() and _mode_of(self.path) == mode and self.path.read_bytes() == old.read_bytes()
        if is_untouched:
            old.unlink()
        else:
            self._install(old, self._prefers_in_place(old), mode)

    def _check_readers(self, new: FilePermissions, old: FilePermissions) -> None:
        """Refuse a replacement that a reader of the old file may be unable to read."""
        if not (new.matches(old) or new.mode & stat.S_IROTH):
            hint = "give this user the permission to write the file, or choose the new file's mode with --mode"
            raise CommandError(f"{self.path} would lose its owner, group or attributes", hint=hint)

    async def _run(self, what: str, arguments: Sequence[str]) -> None:
        await run_step(self.reactor, what, arguments, self.timeout_s)


@contextmanager
def _hidden_files(path: Path) -> Iterator[_Hidden]:
    """The temporary files: beside the output, or in a private directory if that of the output is read-only."""
    if os.access(path.parent, os.W_OK):
        yield _Hidden.inside(path.parent, path.name)
        return
    if not os.access(path, os.W_OK):
        raise CommandError(f"cannot write {path} or in its directory", ExitStatus.IO)
    directory = _private_directory(path)
    try:
        yield _Hidden.inside(directory, path.name)
    finally:
        with suppress(OSError):  # The directory is not empty while a reload is pending.
            directory.rmdir()


def _private_directory(path: Path) -> Path:
    """A private directory whose name follows from the output, so that the next start finds it."""
    name = f"tkv-render-{os.geteuid()}-{hashlib.sha256(bytes(path)).hexdigest()[:16]}"
    for parent in filter(None, (os.environ.get("TMPDIR"), *_TEMPORARY_DIRECTORIES)):
        directory = Path(parent, name).absolute()
        with suppress(OSError):
            directory.mkdir(0o700, exist_ok=True)
            found = directory.lstat()  # Another user may have taken the name.
            if stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & OTHERS:
                return directory
    raise CommandError(f"there is no place for a copy of {path}; set TMPDIR to a writable directory", ExitStatus.IO)


def _create(path: Path, content: bytes, permissions: FilePermissions) -> None:
    """Create a file that nobody can open for reading before it has its access rules."""
    path.unlink(missing_ok=True)
    with creating(path, stat.S_IWUSR) as file:
        file.write(content)
        permissions.give_to(file)


def _mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def _may_change_mode(path: Path) -> bool:
    """Try to change the mode, because root may lack the capability, or the owner may be outside of its container."""
    try:
        path.chmod(_mode_of(path))
    except PermissionError:
        return False
    return True


def _is_same_file(one: Path, other: Path) -> bool:
    return one.exists() and other.exists() and one.samefile(other)

"""The file that ``render`` writes."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from twisted.internet.task import deferLater

from twistedkv.cli.failures import CommandError
from twistedkv.cli.programs import Program
from twistedkv.privatefiles import creating, set_access, sync_directory
from twistedkv.reactor import Reactor
from twistedkv.waiting.deferreds import first_of


@dataclass(kw_only=True)
class Output:
    """The file, with the commands that check it and make a program read it.

    From the replacement until the reload has succeeded, the old file has a second name, and an empty file tells the
    next start that a reload is missing. These names begin with a dot, so that ``include conf.d/*`` does not find them.
    """

    path: Path
    reactor: Reactor
    check: str
    reload: Sequence[str]
    timeout_s: float

    def __post_init__(self) -> None:
        names = (f".{self.path.name}.{end}" for end in ("new", "old", "pending"))
        self._new, self._old, self._pending = map(self.path.with_name, names)

    async def write(self, content: bytes) -> bool:
        """Replace the file unless it has this content. Returns whether the program has got a new one.

        Raises:
            CommandError, OSError: the file is as it was.
        """
        before, is_pending = self.path.read_bytes() if self.path.exists() else None, self._pending.exists()
        if before == content and not is_pending:
            return False
        may_stay = False  # a first file does once it is checked: the program may need it in order to start
        if not is_pending:
            self._old.unlink(missing_ok=True)
        try:
            if before is not None and not self._old.exists():
                self._keep_old(before)
            self._prepare(content)
            if "{}" in self.check:
                await self._run("check", ["sh", "-c", self.check.replace("{}", shlex.quote(str(self._new)))])
            self._pending.touch()
            self._new.replace(self.path)
            sync_directory(self.path.parent)
            if self.check and "{}" not in self.check:
                await self._run("check", ["sh", "-c", self.check])
            may_stay = is_pending = True
            if self.reload:
                await self._run("reload", self.reload)
            is_pending = False
        except BaseException:
            if self._old.exists():
                self._old.replace(self.path)
            elif before is None and not may_stay:
                self.path.unlink(missing_ok=True)
            raise
        finally:
            if not is_pending:
                self._pending.unlink(missing_ok=True)
            self._new.unlink(missing_ok=True)
            with suppress(FileNotFoundError):
                if not is_pending or self._old.samefile(self.path):  # then renaming has done nothing
                    self._old.unlink()
        return True

    def _keep_old(self, content: bytes) -> None:
        try:
            os.link(self.path, self._old)
        except OSError:  # the file is another user's, or the file system has no hard links
            self._prepare(content)
            self._new.replace(self._old)

    def _prepare(self, content: bytes) -> None:
        """Write the new file, with the owner and the mode of the old one."""
        old = self.path.stat() if self.path.exists() else None
        self._new.unlink(missing_ok=True)
        with creating(self._new, 0o600 if old else 0o666) as file:
            file.write(content)
            if old:
                set_access(file, stat.S_IMODE(old.st_mode), (old.st_uid, old.st_gid))

    async def _run(self, what: str, arguments: Sequence[str]) -> None:
        program = Program(self.reactor, arguments, {})
        try:
            is_late = await first_of(program.when_ended(), deferLater(self.reactor, self.timeout_s))
        finally:
            if program.status is None:
                await program.stop(0)
        if is_late:
            raise CommandError(f"the {what} did not end within {self.timeout_s:g} s")
        if program.status:
            raise CommandError(f"the {what} has failed with status {program.status}")

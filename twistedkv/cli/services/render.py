"""``render``: writes a file from keys and services, and keeps it current."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread

from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, Status, file_error
from twistedkv.cli.options import Duration
from twistedkv.cli.programs import Program, SignalInbox, find_program, run_until
from twistedkv.cli.services.following import (
    Attempts,
    Reading,
    is_outage,
    log_to_terminal,
    program_argument,
    say,
    settle_option,
)
from twistedkv.cli.services.templates import Functions, render
from twistedkv.cli.session import connected
from twistedkv.client.concurrency.checks import in_thread
from twistedkv.client.concurrency.task import first_of
from twistedkv.client.kv.instances import log_malformed
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.privatefiles import sync_directory
from twistedkv.reactor import Reactor

_TEMPLATE_CHECK_S: Final = 1.0  # how often the template's file is checked for changes


@dataclass(kw_only=True)
class Output:
    """The file, with the commands that check it and make a program read it.

    From the replacement until the reload has succeeded, the old file has a second name. So the next start can tell that
    a reload is missing. Both extra names begin with a dot, so that ``include conf.d/*`` does not find them.
    """

    path: Path
    reactor: Reactor
    check: str
    reload: Sequence[str]
    timeout_s: float

    def __post_init__(self) -> None:
        self._new, self._old = (self.path.with_name(f".{self.path.name}.{end}") for end in ("new", "old"))
        self._needs_reload = False  # of a first file, which stays: the program may need it in order to start

    async def write(self, content: bytes) -> bool:
        """Replace the file unless it has this content. Returns whether the program has got a new one.

        Raises:
            CommandError, OSError: the file is as it was.
        """
        existed = self.path.exists()
        if existed and self.path.read_bytes() == content and not (self._needs_reload or self._old.exists()):
            return False
        try:
            self._prepare(content)
            if "{}" in self.check:
                await self._run("check", ["sh", "-c", self.check.replace("{}", shlex.quote(str(self._new)))])
            if existed and not self._old.exists():
                os.link(self.path, self._old)
            self._new.replace(self.path)
            sync_directory(self.path.parent)
        finally:
            self._new.unlink(missing_ok=True)
        is_checked = False
        try:
            if self.check and "{}" not in self.check:
                await self._run("check", ["sh", "-c", self.check])
            is_checked = self._needs_reload = True
            if self.reload:
                await self._run("reload", self.reload)
        except BaseException:
            if self._old.exists():
                self._old.replace(self.path)
                self._old.unlink(missing_ok=True)  # renaming does nothing if both names are of the same file
            elif not is_checked:
                self.path.unlink()
            raise
        self._needs_reload = False
        self._old.unlink(missing_ok=True)
        return True

    def _prepare(self, content: bytes) -> None:
        """Write the new file, with the owner and the mode of the old one."""
        old = self.path.stat() if self.path.exists() else None
        self._new.unlink(missing_ok=True)
        with open(self._new, "xb", opener=partial(os.open, mode=0o600 if old else 0o666)) as file:
            if old:
                with suppress(PermissionError):
                    os.fchown(file.fileno(), old.st_uid, old.st_gid)
                os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
            file.write(content)
            file.flush()
            os.fsync(file.fileno())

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


@click.command(
    "render", cls=Command, example="render web.conf.j2 /etc/nginx/conf.d/web.conf --watch -- nginx -s reload"
)
@click.argument("template", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("output", type=click.Path(dir_okay=False, allow_dash=True))
@program_argument
@click.option("--watch", is_flag=True, help="Write the file again whenever the keys or the template have changed.")
@click.option(
    "--check",
    default="",
    metavar="COMMAND",
    help="A shell command that must accept the new file. With {} for its name, it runs before the file is replaced.",
)
@settle_option
@click.option(
    "--timeout", "timeout_s", type=Duration(), default="30s", show_default=True, help="Time limit of check and reload."
)
@connected
async def render_command(
    channel: Channel, /, template: Path, output: str, program: Sequence[str], watch: bool, check: str, **times: float
) -> None:
    """Write a file from a template, and keep it current.

    PROGRAM runs whenever the file has changed. The template is in Jinja2, and can call key(NAME, DEFAULT),
    keys(PREFIX), service(NAME, TAG) and services(), which all see the same revision, and the filters json, yaml, shell
    and from_json. If the template, the check or the program fails, the old file stays. OUTPUT - is standard output.
    """
    log_to_terminal()
    if output == "-":
        if watch or check or program:
            raise CommandError("--watch, --check and a program require a file as OUTPUT", Status.BAD_ARGUMENTS)
        sys.stdout.buffer.write(await _render(channel, template, Reading(channel), set()))
        return
    path = Path(output).resolve()
    if path == template.resolve() or (path.exists() and not path.is_file()):
        raise CommandError(f"{output} cannot be replaced; name another file, or -", Status.BAD_ARGUMENTS)
    if not os.access(path.parent, os.W_OK):
        raise CommandError(f"cannot write in the directory {path.parent}", Status.IO)
    if program:
        find_program(program[0])
    file = Output(path=path, reactor=channel.reactor, check=check, reload=program, timeout_s=times["timeout_s"])
    if not watch:
        await file.write(await _render(channel, template, Reading(channel), set()))
        return
    with SignalInbox(channel.reactor) as signals:
        following = Deferred.fromCoroutine(_follow(channel, template, file, times["settle_s"]))
        await run_until(following, Deferred.fromCoroutine(signals.until_stop(None)))


async def _render(channel: Channel, template: Path, reading: Reading, malformed: set[bytes]) -> bytes:
    """The template runs in a thread, so that it can wait for each key that it turns out to need."""

    def read(name: bytes, is_prefix: bool) -> dict[bytes, bytes]:
        known = reading.known(name, is_prefix)
        if known is not None:
            return known
        found: dict[bytes, bytes] = blockingCallFromThread(channel.reactor, ask, name, is_prefix)
        return found

    def ask(name: bytes, is_prefix: bool) -> Any:
        return Deferred.fromCoroutine(reading.read(name, is_prefix))

    def skip(key: bytes, error: ValueError) -> None:
        if key not in malformed:
            malformed.add(key)
            log_malformed(key, error)

    return await in_thread(channel.reactor, partial(render, template, Functions(read, skip)))


async def _follow(channel: Channel, template: Path, file: Output, settle_s: float) -> None:
    attempts, malformed, has_read = Attempts(), set[bytes](), False
    while True:
        reading, stamp = Reading(channel), _stamp(template)
        waits: list[Deferred[None]] = []
        try:
            content = await _render(channel, template, reading, malformed)
            has_read = True
            if await file.write(content):
                say(f"wrote {file.path}")
            attempts.succeeded()
        except (CommandError, KVError, OSError) as error:
            if isinstance(error, KVError) and not (has_read or is_outage(error)):
                raise
            problem = CommandError(file_error(error)) if isinstance(error, OSError) else error
            waits.append(deferLater(channel.reactor, attempts.failed(problem, "will try again")))
        waits.append(Deferred.fromCoroutine(_until_edited(channel.reactor, template, stamp)))
        await first_of(Deferred.fromCoroutine(reading.until_changed(settle_s)), *waits)


async def _until_edited(reactor: Reactor, template: Path, stamp: object) -> None:
    """Wait until the file has changed, and then stayed the same for a moment: an editor may still be writing it."""
    last = stamp
    while (now := _stamp(template)) == stamp or now != last:
        last = now
        await deferLater(reactor, _TEMPLATE_CHECK_S)


def _stamp(file: Path) -> object:
    with suppress(OSError):
        found = file.stat()
        return found.st_mtime_ns, found.st_size, found.st_ino
    return None

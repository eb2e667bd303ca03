"""``render``: writes a file from keys and services, and keeps it current."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread

from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, Status, file_error
from twistedkv.cli.programs import SignalInbox, find_program, run_until
from twistedkv.cli.services.following import (
    Attempts,
    Reading,
    Wait,
    log_to_terminal,
    program_argument,
    say,
    settle_option,
)
from twistedkv.cli.services.output import Output
from twistedkv.cli.services.templates import Functions, Template
from twistedkv.cli.session import connected
from twistedkv.client.concurrency.checks import in_thread
from twistedkv.client.kv.instances import SERVICES, Instance, instances_in, log_malformed
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.retry import is_lasting
from twistedkv.errors import KVError
from twistedkv.waiting.deferreds import first_of


def _octal(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch("0?[0-7]{3}", text):
        raise click.BadParameter(f"{text!r} is not a mode such as 640 or 0600")
    return int(text, 8)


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
@click.option(
    "--mode",
    metavar="OCTAL",
    callback=_octal,
    help="Mode of the file, such as 640, instead of the old one.",
)
@settle_option
@click.option(
    "--timeout", "timeout_s", type=Wait(), default="30s", show_default=True, help="Time limit of check and reload."
)
@connected
async def render_command(
    channel: Channel,
    /,
    template: Path,
    output: str,
    program: Sequence[str],
    watch: bool,
    check: str,
    mode: int | None,
    **times: float,
) -> None:
    """Write a file from a template, and keep it current.

    PROGRAM runs whenever the file has changed. The template is in Jinja2, and can call key(NAME, DEFAULT),
    keys(PREFIX), service(NAME, TAG) and services(), which all see the same revision, env(NAME, DEFAULT), and the
    filters json, yaml, shell, base64, from_json and from_base64. It can include files from its directory. If the
    template, the check or the program fails, the old file stays. OUTPUT - is standard output.
    """
    log_to_terminal()
    if output == "-":
        if watch or check or program or mode is not None:
            raise CommandError("--watch, --check, --mode and a program require a file as OUTPUT", Status.BAD_ARGUMENTS)
        sys.stdout.buffer.write(await _render(channel, Template(template), Reading(channel), set()))
        return
    path = Path(os.path.realpath(output))  # a symbolic link stays one
    if Path(output).suffix in (".j2", ".jinja", ".jinja2"):
        raise CommandError(f"{output} looks like a template, which is the first argument", Status.BAD_ARGUMENTS)
    if path == template.resolve() or (os.path.lexists(path) and not path.is_file()):
        raise CommandError(f"{output} cannot be replaced; name another file, or -", Status.BAD_ARGUMENTS)
    if not (os.access(path.parent, os.W_OK) or os.access(path, os.W_OK)):
        raise CommandError(f"cannot write in the directory {path.parent}", Status.IO)
    if program:
        find_program(program[0])
    file = Output(
        path=path, reactor=channel.reactor, check=check, reload=program, timeout_s=times["timeout_s"], mode=mode
    )
    if not watch:
        await file.write(await _render(channel, Template(template), Reading(channel), set()))
        return
    with SignalInbox(channel.reactor) as signals:
        following = Deferred.fromCoroutine(_follow(channel, Template(template), file, times["settle_s"]))
        await run_until(following, Deferred.fromCoroutine(signals.until_stop(None)))


async def _render(channel: Channel, template: Template, reading: Reading, malformed: set[bytes]) -> bytes:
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

    def find(service: str) -> list[Instance]:
        return instances_in(read(SERVICES + (f"{service}/".encode() if service else b""), True).items(), skip)

    return await in_thread(channel.reactor, partial(template.render, Functions(read, find)))


async def _follow(channel: Channel, template: Template, file: Output, settle_s: float) -> None:
    attempts, malformed, has_read = Attempts(), set[bytes](), False
    while True:
        reading = Reading(channel)
        waits: list[Deferred[None]] = []
        try:
            content = await _render(channel, template, reading, malformed)
            has_read = True
            if await file.write(content):
                say(f"wrote {file.path}")
            attempts.succeeded()
        except (CommandError, KVError, OSError) as error:
            if isinstance(error, KVError) and is_lasting(error) and not has_read:
                raise
            problem = CommandError(file_error(error)) if isinstance(error, OSError) else error
            waits.append(deferLater(channel.reactor, attempts.failed(problem, "will try again")))
        waits.append(Deferred.fromCoroutine(template.until_edited(channel.reactor)))
        await first_of(Deferred.fromCoroutine(reading.until_changed(settle_s)), *waits)

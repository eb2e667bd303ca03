"""``run``: starts a program with keys as its environment variables."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Mapping, Sequence
from typing import Final

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, Status
from twistedkv.cli.programs import STOP_SIGNALS, Program, SignalInbox, find_program
from twistedkv.cli.services.following import (
    Attempts,
    Reading,
    log_to_terminal,
    program_argument,
    say,
    settle_option,
    stop_timeout_option,
    text_of,
)
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import printable
from twistedkv.client.concurrency.task import first_of
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError

# Whoever may write a key must not be able to run code by it, or to redirect the program's traffic.
_PROTECTED: Final = re.compile(
    r"(LD|DYLD|BASH|GLIBC|MALLOC|XDG|GIT|GEM|BUNDLE|NPM_CONFIG|DOTNET|CORECLR|OPENSSL|SSL_CERT|ETCDCTL|TWISTEDKVCTL)_.*"
    r"|(PYTHON|PERL|RUBY|LUA_|PHP_INI|ERL_).*|_?(JAVA|JDK_JAVA)_(TOOL_)?(OPTIONS|OPTS|HOME)|NODE_(OPTIONS|PATH|EXTRA_CA_CERTS)"
    r"|(CLASS|CD|GCONV_|LOC|NLS)?PATH|HOME|SHELL|SHELLOPTS|BASHOPTS|ENV|IFS|PS4|PROMPT_COMMAND|ZDOTDIR|TMPDIR|PHPRC"
    r"|EDITOR|VISUAL|PAGER|BROWSER|HOSTALIASES|RES_OPTIONS|LOCALDOMAIN|SSLKEYLOGFILE|(HTTPS?|ALL)_PROXY|\w+_CA_BUNDLE"
)
_MAX_VARIABLE_BYTES: Final = 131_071  # of NAME=VALUE; execve(2), MAX_ARG_STRLEN


def variables_of(pairs: Mapping[bytes, bytes], prefix: bytes, allowed: Sequence[str]) -> dict[str, str]:
    """The variables for the keys below a prefix: ``db/pool-size`` becomes ``DB_POOL_SIZE``.

    Raises:
        CommandError: a key cannot be a variable.
    """
    variables: dict[str, str] = {}
    sources: dict[str, str] = {}
    for key, value in pairs.items():
        name = re.sub(rb"[/. -]", b"_", key.removeprefix(prefix).lstrip(b"/")).upper().decode("latin-1")
        shown = printable(key)
        if not re.fullmatch(r"[A-Z_][A-Z0-9_]*", name):
            raise CommandError(f"the key {shown} cannot be the name of a variable")
        if _PROTECTED.fullmatch(name) and name not in allowed:
            raise CommandError(
                f"the key {shown} would set {name}, which controls the program; allow it with --allow={name}"
            )
        if name in sources:
            raise CommandError(f"the keys {sources[name]} and {shown} would both set {name}")
        if len(name) + 1 + len(value) > _MAX_VARIABLE_BYTES:
            raise CommandError(f"the value of {shown} is too long for a variable, which can have 128 KiB")
        variables[name], sources[name] = text_of(key, value), shown
    return variables


def _action(_: click.Context, __: click.Parameter, text: str | None) -> str | signal.Signals | None:
    if text is None or text.lower() == "restart":
        return text and "restart"
    try:
        return signal.Signals[f"SIG{text.upper().removeprefix('SIG')}"]
    except KeyError:
        raise click.BadParameter(f"{text!r} is neither restart nor a signal such as HUP") from None


@click.command(cls=Command, example="run --env settings/shop/ --on-change restart -- ./server")
@program_argument
@click.option(
    "--env", "prefixes", required=True, multiple=True, metavar="PREFIX", help="Can be repeated; later ones override."
)
@click.option("--on-change", metavar="restart|SIGNAL", callback=_action, help="What to do when the variables change.")
@click.option("--allow", multiple=True, metavar="NAME", help="Let a key set this variable, such as PATH.")
@settle_option
@stop_timeout_option
def run(
    program: Sequence[str],
    prefixes: Sequence[str],
    on_change: str | signal.Signals | None,
    allow: Sequence[str],
    settle_s: float,
    stop_timeout_s: float,
) -> None:
    """Run a program with keys as its environment variables.

    Below the prefix settings/shop/, the key settings/shop/db/pool-size becomes DB_POOL_SIZE. Signals and the exit
    status are passed on. A signal does not change the variables of a running program; it is for one that reads the keys
    itself.
    """
    if not program or "" in prefixes:
        raise CommandError("specify a prefix and a program: run --env PREFIX -- PROGRAM", Status.BAD_ARGUMENTS)
    path, allowed = find_program(program[0]), [name.upper() for names in allow for name in names.split(",")]

    async def read(reading: Reading) -> dict[str, str]:
        variables: dict[str, str] = {}
        for prefix in map(os.fsencode, prefixes):
            variables |= variables_of(await reading.read(prefix, True), prefix, allowed)
        return variables

    async def read_first(reading: Reading) -> dict[str, str]:
        if not (variables := await read(reading)):
            say(f"there are no keys below {' or '.join(prefixes)}")
        return variables

    async def until_different(
        channel: Channel, reading: Reading, used: dict[str, str]
    ) -> tuple[Reading, dict[str, str]]:
        attempts = Attempts()
        await reading.until_changed(settle_s)
        while True:
            reading, waits = Reading(channel), list[Deferred[None]]()
            try:
                if (variables := await read(reading)) != used:
                    return reading, variables
                attempts.succeeded()
            except (CommandError, KVError) as error:
                waits.append(deferLater(channel.reactor, attempts.failed(error, "the program goes on as it is")))
            await first_of(Deferred.fromCoroutine(reading.until_changed(settle_s)), *waits)

    async def supervise(channel: Channel) -> int:
        log_to_terminal()
        variables = await read_first(reading := Reading(channel))
        with SignalInbox(channel.reactor) as signals:
            running = Program(channel.reactor, program, variables)
            while running.status is None:
                news: list[tuple[Reading, dict[str, str]]] = []
                changing = Deferred.fromCoroutine(until_different(channel, reading, variables)).addCallback(news.append)
                passing = Deferred.fromCoroutine(signals.pass_on(running))
                await first_of(running.when_ended(), changing, passing)
                if not news:
                    break
                reading, variables = news[0]
                if isinstance(on_change, signal.Signals):
                    running.signal(on_change)
                elif signals.received.isdisjoint(STOP_SIGNALS):
                    say("the settings have changed; restarting the program")
                    await running.stop(stop_timeout_s)
                    if signals.received.isdisjoint(STOP_SIGNALS):
                        running = Program(channel.reactor, program, variables)
        return running.status or 0

    if on_change is not None:
        raise click.exceptions.Exit(run_connected(supervise))
    variables = run_connected(lambda channel: read_first(Reading(channel)))
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # by Python, which the program would inherit
        signal.signal(ignored, signal.SIG_DFL)
    os.execve(
        path, list(program), {**os.environb, **{name.encode(): each.encode() for name, each in variables.items()}}
    )

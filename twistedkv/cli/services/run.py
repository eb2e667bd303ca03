"""``run``: starts a program with keys as its environment variables."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import click
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twistedkv.agent.reads import (
    Attempts,
    Reading,
    Wait,
    log_to_terminal,
    program_argument,
    say,
    settle_option,
    stop_timeout_option,
    text_of,
)
from twistedkv.agent.supervisor import SignalInbox, find_program, run_program, signal_group_option
from twistedkv.agent.supervisor.restarts import SPREAD_PAUSES, Supervisor, Timing, Turn, group_of
from twistedkv.cli.command import Command
from twistedkv.cli.failures import CommandError, Status
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import printable
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.scheduling.deferreds import first_of

# Whoever may write a key must not be able to run code by it, or to redirect the program's traffic.
_PROTECTED: Final = re.compile(
    r"(LD|DYLD|BASH|GLIBC|MALLOC|XDG|GIT|GEM|BUNDLE|NPM_CONFIG|DOTNET|CORECLR|OPENSSL|SSL_CERT|ETCDCTL|TWISTEDKVCTL)_.*"
    r"|(PYTHON|PERL|RUBY|LUA_|PHP_INI|ERL_).*|_?(JAVA|JDK_JAVA)_(TOOL_)?(OPTIONS|OPTS|HOME)|NODE_(OPTIONS|PATH|EXTRA_CA_CERTS)"
    r"|(CLASS|CD|GCONV_|LOC|NLS)?PATH|HOME|SHELL|SHELLOPTS|BASHOPTS|ENV|IFS|PS4|PROMPT_COMMAND|ZDOTDIR|TMPDIR|PHPRC"
    r"|EDITOR|VISUAL|PAGER|BROWSER|HOSTALIASES|RES_OPTIONS|LOCALDOMAIN|SSLKEYLOGFILE|\w+_CA_BUNDLE"
    r"|(HTTPS?|ALL|NO)_PROXY|\w+_ASKPASS|LESS(OPEN|CLOSE)|KUBECONFIG"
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
        if key.endswith(b"/") and not value:  # a folder, as Consul has them
            continue
        name = re.sub(rb"[/. -]", b"_", key.removeprefix(prefix).lstrip(b"/")).upper().decode("latin-1")
        shown = printable(key)
        if not re.fullmatch(r"[A-Z_][A-Z0-9_]*", name):
            raise CommandError(
                f"the key {shown} cannot be a variable, which has letters, digits and _, and begins with no digit"
            )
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


@dataclass
class Variables:
    """The variables from the keys below some prefixes, of which later ones override."""

    channel: Channel
    prefixes: Sequence[str]
    allowed: Sequence[str]

    async def read(self) -> dict[str, str]:
        """Read all at one revision. Raises CommandError if a program cannot have them."""
        self._reading = Reading(self.channel)
        variables: dict[str, str] = {}
        for prefix in map(os.fsencode, self.prefixes):
            folder = prefix + b"/" if prefix[-1:].isalnum() else prefix  # settings/shop is not settings/shopping
            variables |= variables_of(await self._reading.read(folder, True), folder, self.allowed)
        size = sum(len(os.fsencode(name + each)) + 10 for name, each in {**os.environ, **variables}.items())
        if size > os.sysconf("SC_ARG_MAX") - _MAX_VARIABLE_BYTES:  # with =, NUL, a pointer, and room for arguments
            raise CommandError(f"the variables have {size >> 10} KiB together, which is too much for a program")
        return variables

    async def first(self) -> dict[str, str]:
        """Like :meth:`read`, with a warning if there are none."""
        if not (variables := await self.read()):
            say(f"there are no keys below {' or '.join(self.prefixes)}")
        return variables

    async def other_than(self, used: dict[str, str], settle_s: float) -> dict[str, str]:
        """Wait until the variables are different and valid."""
        attempts, pauses = Attempts(), list[Deferred[None]]()
        while True:
            await first_of(Deferred.fromCoroutine(self._reading.until_changed(settle_s)), *pauses)
            try:
                if (variables := await self.read()) != used:
                    return variables
                attempts.succeeded()
                pauses = []
            except (CommandError, KVError) as error:
                pauses = [deferLater(self.channel.reactor, attempts.failed(error, "the program keeps running"))]


async def _supervise(
    source: Variables,
    arguments: Sequence[str],
    on_change: Turn | signal.Signals,
    settle_s: float,
    timing: Timing,
    signals_group: bool,
) -> int:
    """Run the program until it ends by itself or by a signal from outside, and return its status."""
    log_to_terminal()
    reactor, variables = source.channel.reactor, await source.first()
    with SignalInbox(reactor, timing.stop_timeout_s) as signals:
        supervisor = Supervisor(
            reactor=reactor,
            arguments=arguments,
            other_than=partial(source.other_than, settle_s=settle_s),
            on_change=on_change,
            timing=timing,
            signals=signals,
            signals_group=signals_group,
        )
        return await supervisor.run(variables)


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
    "--env",
    "prefixes",
    required=True,
    multiple=True,
    metavar="PREFIX",
    help="Prefix of the keys. Can be repeated; later ones override.",
)
@click.option("--on-change", metavar="restart|SIGNAL", callback=_action, help="What to do when the keys change.")
@click.option(
    "--allow", multiple=True, metavar="NAME", help="Allow a key to set this environment variable, such as PATH."
)
@click.option(
    "--restart-group",
    metavar="NAME",
    help="Instances with the same name restart one at a time. By default, the first prefix.",
)
@click.option(
    "--restart-pause",
    "pause_s",
    type=Wait(),
    default="5s",
    show_default=True,
    help="How long a restarted program has to run before the next instance restarts.",
)
@click.option(
    "--ready-timeout",
    "ready_timeout_s",
    type=Wait(),
    default="5m",
    show_default=True,
    help="How long a restarted program may take to send READY=1, if it has sent that before.",
)
@settle_option
@stop_timeout_option
@signal_group_option
def run(
    program: Sequence[str],
    prefixes: Sequence[str],
    on_change: str | signal.Signals | None,
    allow: Sequence[str],
    restart_group: str | None,
    settle_s: float,
    signals_group: bool,
    **times: float,
) -> None:
    """Run a program with keys as its environment variables.

    Below the prefix settings/shop/, the key settings/shop/db/pool-size becomes DB_POOL_SIZE. A / is appended to a
    prefix that ends in a letter or digit. If no server responds at startup, the program is not started. Signals are
    forwarded, and tkv exits with the program's status. A signal sent by --on-change does not update the environment of
    the running program; use it for programs that read the keys themselves. An invalid change is reported, and the
    program keeps running unchanged.

    With --on-change restart, instances restart one at a time (a rolling restart), across any number of machines. If the
    program fails with the new environment, or is not ready in time, it is rolled back to the previous environment until
    the next change, and the next instance tries. If it also fails after the rollback, tkv exits with its status.

    The instances coordinate through the lock service-restarts/GROUP. If the tkv that holds it is killed or
    disconnected, the next one continues after 10 seconds. An instance that cannot write to that prefix, or has been
    unable to reach the cluster for 5 minutes, restarts without the lock after a random delay of up to six times
    --restart-pause, so restarts can overlap.
    """
    if not program or "" in prefixes:
        raise CommandError("specify a prefix and a program: run --env PREFIX -- PROGRAM", Status.BAD_ARGUMENTS)
    path, allowed = find_program(program[0]), [name.upper() for names in allow for name in names.split(",")]

    source = partial(Variables, prefixes=prefixes, allowed=allowed)
    if on_change is not None:
        # Later prefixes often differ between the instances of a service, for example by the machine's name.
        group, timing = group_of(restart_group or prefixes[0]), Timing(**times)

        async def supervise(channel: Channel) -> int:
            turn = Turn(channel, group, SPREAD_PAUSES * timing.pause_s)
            action = on_change if isinstance(on_change, signal.Signals) else turn
            return await _supervise(source(channel), program, action, settle_s, timing, signals_group)

        raise click.exceptions.Exit(run_connected(supervise))
    if os.getpid() == 1:  # the program would have to reap orphans, and would ignore signals that it does not handle

        async def run_as_init(kv: Channel) -> int:
            variables = await source(kv).first()
            return await run_program(kv.reactor, program, variables, times["stop_timeout_s"], signals_group)

        raise click.exceptions.Exit(run_connected(run_as_init))
    variables = run_connected(lambda kv: source(kv).first())
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):  # by Python, which the program would inherit
        signal.signal(ignored, signal.SIG_DFL)
    os.execve(
        path, list(program), {**os.environb, **{name.encode(): each.encode() for name, each in variables.items()}}
    )

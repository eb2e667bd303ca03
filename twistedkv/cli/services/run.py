"""``run``: starts a program with keys as its environment variables."""

import os
import re
import signal
from collections.abc import Sequence
from functools import partial

import click

from twistedkv.agent.environment import ProgramEnvironment, exec_program, supervise
from twistedkv.agent.supervisor import find_program, run_program
from twistedkv.agent.supervisor.restarts import SPREAD_PAUSES, RestartLock, RestartTiming, group_of
from twistedkv.cli.command import Command, prepare_long_run
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.services.options import (
    NonNegativeDuration,
    program_argument,
    settle_option,
    signal_group_option,
    stop_timeout_option,
)
from twistedkv.cli.session import run_connected
from twistedkv.client.transport.channel import Channel


def _action(_: click.Context, __: click.Parameter, text: str | None) -> str | signal.Signals | None:
    if text is None or text.lower() == "restart":
        return text and "restart"
    try:
        return signal.Signals[f"SIG{text.upper().removeprefix('SIG')}"]
    except KeyError:
        raise click.BadParameter(f"{text!r} is neither restart nor a signal such as HUP") from None


def _name_part(_: click.Context, option: click.Parameter, text: str) -> str:
    if text != option.default and not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", text):
        raise click.BadParameter("use letters, digits and _, and do not begin with a digit")
    return text.upper()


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
@click.option(
    "--separator",
    default="_",
    show_default=True,
    callback=_name_part,
    help="Text between nested names. With any other, such as __, a list becomes one variable with a JSON array.",
)
@click.option("--name-prefix", default="", callback=_name_part, help="Text before each variable's name, such as APP_.")
@click.option("--on-change", metavar="restart|SIGNAL", callback=_action, help="What to do when the keys change.")
@click.option(
    "--allow", multiple=True, metavar="NAME", help="Allow a key to set this environment variable, such as PATH."
)
@click.option("--allow-stale", is_flag=True, help="Without a quorum, start with the keys of any member that responds.")
@click.option(
    "--restart-group",
    metavar="NAME",
    help="Instances with the same name restart one at a time. By default, the first prefix.",
)
@click.option(
    "--restart-pause",
    "pause_s",
    type=NonNegativeDuration(),
    default="5s",
    show_default=True,
    help="How long a restarted program has to run before the next instance restarts.",
)
@click.option(
    "--ready-timeout",
    "ready_timeout_s",
    type=NonNegativeDuration(),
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
    separator: str,
    name_prefix: str,
    on_change: str | signal.Signals | None,
    allow: Sequence[str],
    allow_stale: bool,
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
        raise CommandError("specify a prefix and a program: run --env PREFIX -- PROGRAM", ExitStatus.BAD_ARGUMENTS)
    path, allowed = find_program(program[0]), [name.upper() for names in allow for name in names.split(",")]
    source = partial(
        ProgramEnvironment,
        prefixes=prefixes,
        allowed=allowed,
        separator=separator,
        name_prefix=name_prefix,
        allow_stale=allow_stale,
    )
    if on_change is not None:
        # Later prefixes often differ between the instances of a service, for example by the machine's name.
        group, timing = group_of(restart_group or prefixes[0]), RestartTiming(**times)

        async def work(channel: Channel) -> int:
            log_to_terminal()
            restart_lock = RestartLock(channel, group, SPREAD_PAUSES * timing.pause_s)
            action = on_change if isinstance(on_change, signal.Signals) else restart_lock
            return await supervise(source(channel), program, action, settle_s, timing, signals_group)

        prepare_long_run()
        raise click.exceptions.Exit(run_connected(work))
    # As PID 1, the program would have to reap orphans, and would ignore signals that it does not handle.
    if os.getpid() == 1:

        async def run_as_init(kv: Channel) -> int:
            variables = await source(kv).first()
            return await run_program(kv.reactor, program, variables, times["stop_timeout_s"], signals_group)

        prepare_long_run()
        raise click.exceptions.Exit(run_connected(run_as_init))
    variables = run_connected(lambda kv: source(kv).first())
    exec_program(path, program, variables)

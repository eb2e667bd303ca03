"""``service register``: keeps instances registered, and supervises their program."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from twistedkv.agent.registration import keep_registered
from twistedkv.agent.servicefile import ServiceFile, instance_with_port
from twistedkv.agent.supervisor import find_program
from twistedkv.cli.command import Command, arguments_after_dashes, prepare_long_run
from twistedkv.cli.failures import ExitStatus, as_command_error
from twistedkv.cli.options import ANY_PATH, Duration
from twistedkv.cli.services.log import log_to_terminal
from twistedkv.cli.services.options import NonNegativeDuration, signal_group_option, stop_timeout_option
from twistedkv.cli.session import run_connected
from twistedkv.client.discovery.checks import Check
from twistedkv.client.discovery.registration import RegistrationSet, RegistrationSpec
from twistedkv.client.transport.channel import Channel

# These flags describe an instance, and so do all flags whose names begin with one of them.
_INSTANCE_FLAGS: Final = ("--tag", "--meta", "--weight", "--check")


@click.command(
    cls=Command, example="service register web 10.0.0.5:8080 --check http://127.0.0.1:8080/health -- ./server"
)
@click.argument("words", nargs=-1, metavar="[NAME ADDRESS] [-- PROGRAM...]")
@click.option(
    "--file", metavar="FILE", type=ANY_PATH, help="Register the instances in this YAML file, and reload it on changes."
)
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Tag of the instance. Can be repeated.")
@click.option("--meta", multiple=True, metavar="NAME=VALUE", help="Metadata of the instance. Can be repeated.")
@click.option("--weight", type=int, default=1, show_default=True, help="Relative share of the requests.")
@click.option(
    "--check",
    "checks",
    multiple=True,
    metavar="URL|COMMAND",
    help="An http(s)://, tcp:// or grpc(s):// URL, or a shell command. Can be repeated; all must pass.",
)
@click.option("--check-interval", type=Duration(), default="1s", show_default=True, help="Interval between checks.")
@click.option(
    "--check-timeout",
    type=Duration(),
    default="1s",
    show_default=True,
    help="Timeout for a check. A command's process group is then killed.",
)
@click.option(
    "--check-failures", type=int, default=2, show_default=True, help="Consecutive failures before a check is failing."
)
@click.option(
    "--check-header",
    multiple=True,
    metavar="'NAME: VALUE'",
    help="Header for HTTP and gRPC checks. Host also sets the expected certificate name. Can be repeated.",
)
@click.option("--check-cacert", metavar="FILE", type=ANY_PATH, help="CA of an https:// check, instead of the system's.")
@click.option("--check-insecure", is_flag=True, help="Do not verify the certificate of an https:// check.")
@click.option(
    "--ttl",
    type=NonNegativeDuration(),
    default="10s",
    show_default=True,
    help="Time until a killed instance is deregistered.",
)
@click.option(
    "--drain",
    type=NonNegativeDuration(),
    default="2s",
    show_default=True,
    help="Delay between deregistering and signalling the program.",
)
@stop_timeout_option
@signal_group_option
def register(words: Sequence[str], file: str | None, signals_group: bool, **options: Any) -> None:
    """Keep an instance registered while PROGRAM runs and the check passes.

    NAME can contain lower-case letters, digits, _ and -. ADDRESS is the host and port at which clients reach the
    instance. Without a check, the instance is registered immediately, possibly before the program is listening. Without
    PROGRAM, the command runs until it is stopped.

    On SIGTERM, SIGINT or SIGQUIT, the instance is deregistered first, so that it receives no new requests, and the
    signal is then forwarded to the program. A second signal ends the drain period early. Ctrl-C in a terminal reaches
    the program immediately, and SIGTERM follows after the drain period. Other signals are forwarded, and tkv exits with
    the program's status.

    If a second tkv registers the same name and address, it takes over once its checks pass. The first one takes over
    again when the second one exits.

    With --file, one process registers many instances; `tkv help discovery` lists all fields. The file is reloaded when
    it changes, and on SIGHUP. If it is then missing, empty or invalid, the instances are unchanged.

    \b
      services:
        - name: web
          address: 10.0.0.5:8080
          checks:
            - url: http://127.0.0.1:8080/health
    """
    program = arguments_after_dashes() or []
    names = words[: len(words) - len(program)]
    if len(names) > 2 or (names and file is not None):
        raise click.UsageError("give NAME and ADDRESS, or --file; put -- before a program and its arguments")
    source = None
    with as_command_error(ValueError, status=ExitStatus.BAD_ARGUMENTS):
        if file is not None:
            _refuse_instance_flags()
            source = ServiceFile(Path(file))
            specs, what = source.load(), f"register the instances of {file}"
        elif len(names) == 2:
            name, address = names
            spec = _registration_spec(name, address, options)
            specs, what = [spec], f"register {spec.key.decode()!r}"
        else:
            raise click.UsageError("give NAME and ADDRESS, or --file")
    if program:
        find_program(program[0])

    async def work(channel: Channel) -> int:
        log_to_terminal()
        drain_s, stop_timeout_s = options["drain"], options["stop_timeout_s"]
        registrations = RegistrationSet(channel, what, specs, max(1, round(options["ttl"])), drain_s)
        return await keep_registered(
            channel.reactor, registrations, source, program, drain_s, stop_timeout_s, signals_group
        )

    prepare_long_run()
    raise click.exceptions.Exit(run_connected(work))


def _refuse_instance_flags() -> None:
    context = click.get_current_context()
    for option in context.command.params:
        is_given = context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
        if is_given and option.opts[0].startswith(_INSTANCE_FLAGS):
            raise ValueError(f"{option.opts[0]} cannot be used with --file; write it in the file")


def _registration_spec(name: str, address: str, options: dict[str, Any]) -> RegistrationSpec:
    meta = _pairs(options["meta"], "=", "--meta takes NAME=VALUE")
    instance = instance_with_port(name, address, tags=options["tags"], meta=meta, weight=options["weight"])
    headers = _pairs(options["check_header"], ":", "--check-header takes 'NAME: VALUE'")
    if headers and not any(map(_takes_headers, options["checks"])):
        raise ValueError("--check-header requires an HTTP or gRPC --check")
    checks = [
        Check(
            target,
            interval_s=options["check_interval"],
            timeout_s=options["check_timeout"],
            failures=options["check_failures"],
            verify=options["check_cacert"] or not options["check_insecure"],
            headers={name: value.strip() for name, value in headers.items()} if _takes_headers(target) else {},
        )
        for target in options["checks"]
    ]
    return RegistrationSpec.of(instance, checks)


def _takes_headers(target: str) -> bool:
    return target.lower().startswith(("http://", "https://", "grpc://", "grpcs://"))


def _pairs(texts: Sequence[str], separator: str, usage: str) -> dict[str, str]:
    """Parse names and values. Errors do not quote a text, which may be a password."""
    pairs: dict[str, str] = {}
    for text in texts:
        name, found, value = text.partition(separator)
        if not found or name in pairs:
            raise ValueError(f"{usage}, and each NAME only once")
        pairs[name] = value
    return pairs

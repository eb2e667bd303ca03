"""The global options of etcdctl, with their environment variables. ``TWISTEDKVCTL_*`` overrides ``ETCDCTL_*``."""

import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import click
from click.shell_completion import CompletionItem

from twistedkv.client.config.options import PREFIXES, ConnectionOptions
from twistedkv.files.home import expand_home
from twistedkv.gocompat.durations import duration_text, parse_duration_s, parse_whole_seconds
from twistedkv.gocompat.sizes import parse_bytes

if TYPE_CHECKING:
    _Seconds = click.ParamType[float]
    _Whole = click.ParamType[int]
    _Texts = click.ParamType[tuple[str, ...]]
else:  # In click 8.1, the class takes no type arguments.
    _Seconds = _Whole = _Texts = click.ParamType

FORMATS: Final = ("simple", "json", "fields", "table", "protobuf")

_HIDDEN: Final = "***"


@dataclass(slots=True)
class GlobalSettings(ConnectionOptions):
    """The values of the global options."""

    insecure_discovery: bool = True
    discovery_srv_name: str = ""
    dial_timeout: float = 2.0
    command_timeout: float = 5.0
    keepalive_time: float = 2.0
    keepalive_timeout: float = 6.0
    max_request_bytes: int = 0
    max_recv_bytes: int = 0
    write_out: str = "simple"
    hex: bool = False
    debug: bool = False


class Duration(_Seconds):
    """A duration such as ``1m30s``; the value is in seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, (int, float)):
            return float(value)
        try:
            return parse_duration_s(value)
        except ValueError:
            self.fail(f"{value!r} is not a duration such as 5s, 1m30s or 7d", param, ctx)


class WholeSeconds(_Whole):
    """A number of seconds, or a duration of whole seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_whole_seconds(str(value))
        except ValueError:
            self.fail(f"{value!r} is not a whole number of seconds, or a duration such as 5m", param, ctx)


class ByteCount(click.IntRange):
    """A number of bytes, with or without a unit. With ``clamp``, a negative number counts as 0, as in etcdctl."""

    name = "size"

    def __init__(self, *, clamp: bool = False) -> None:
        super().__init__(min=0, clamp=clamp)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            number = value if str(value).startswith("-") else parse_bytes(str(value))
        except ValueError as error:
            self.fail(f"{value!r} is not a size such as 4096 or 2MiB: {error}", param, ctx)
        return super().convert(number, param, ctx)


class UserPath(click.Path):
    """A path in which ``~`` is the home directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert(expand_home(value) if isinstance(value, str) else value, param, ctx)


ANY_PATH: Final = UserPath(readable=False)  # The command reports what is wrong with the file.


class CommaSeparated(_Texts):
    """A list of texts, separated by commas."""

    name = "strings"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        if isinstance(value, tuple):
            return value
        return tuple(part.strip() for part in str(value).split(",") if part.strip())


def complete_words(words: Iterable[str]) -> Callable[[click.Context, click.Parameter, str], list[str]]:
    """Let the shell complete one of these words. The command itself rejects others, with etcdctl's text."""
    choices = tuple(filter(None, words))
    return lambda context, parameter, incomplete: [word for word in choices if word.startswith(incomplete)]


def complete_file(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Let the shell complete a file name."""
    return [CompletionItem(incomplete, type="file")]


class GlobalOption(click.Option):
    """An option that every command accepts. Its value is stored in the :class:`GlobalSettings` of the command line."""

    def __init__(self, *names: str, from_environment: bool = True, **rest: Any) -> None:
        self._made_of = (names, rest)
        long = next(name for name in names if name.startswith("--")).partition("/")[0]
        self.setting = long[2:].replace("-", "_")
        variable = self.setting.upper()
        super().__init__(
            # The prefix avoids clashes with the commands' own arguments, such as "key".
            [*names, f"global_{self.setting}"],
            expose_value=False,
            callback=self._store,
            envvar=[prefix + variable for prefix in PREFIXES] if from_environment else None,
            hidden=not from_environment,  # Only the main command lists the option.
            is_eager=True,
            default=None,  # GlobalSettings has the defaults.
            **rest,
        )

    @cached_property
    def without_environment(self) -> GlobalOption:
        """A copy of this option for subcommands, which ignores the environment.

        Otherwise a variable would override an option that precedes the subcommand's name.
        """
        names, rest = self._made_of
        return GlobalOption(*names, from_environment=False, **rest)

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        """The text of the variable. click 8.2.0 and 8.2.1 would switch a flag on for ``false``, too."""
        return click.Parameter.resolve_envvar_value(self, ctx)

    def _store(self, ctx: click.Context, param: click.Parameter, value: Any) -> None:
        settings = ctx.ensure_object(GlobalSettings)
        if value is not None:
            setattr(settings, self.setting, value)
            settings.given.add(self.setting)


def _file(name: str, text: str) -> GlobalOption:
    return GlobalOption(name, metavar="FILE", type=ANY_PATH, help=text)


def _flag(name: str, text: str, can_be_off: bool = False) -> GlobalOption:
    names = (f"{name}/--no-{name[2:]}",) if can_be_off else (name,)
    return GlobalOption(*names, is_flag=True, help=text)


def _duration(name: str, text: str) -> GlobalOption:
    return GlobalOption(name, type=Duration(), help=text)


def _limit(name: str, text: str) -> GlobalOption:
    return GlobalOption(name, type=ByteCount(clamp=True), help=text)


GLOBAL_OPTIONS: Final = (
    GlobalOption("--profile", metavar="NAME", help="Connection saved by `login`."),
    GlobalOption("--endpoints", type=CommaSeparated(), help="Server addresses, separated by commas."),
    _flag(
        "--auto-sync",
        "Discover the other members, and fail over to them.  [default: unless --endpoints is set]",
        can_be_off=True,
    ),
    _file("--cacert", "CA certificate for verifying servers."),
    _file("--cert", "Client certificate."),
    _file("--key", "Private key of --cert."),
    _flag("--insecure-transport", "Allow connections without TLS.", can_be_off=True),
    _flag("--insecure-skip-tls-verify", "Skip verification of server certificates. For testing only."),
    GlobalOption("-d", "--discovery-srv", metavar="DOMAIN", help="Domain whose DNS SRV records list the servers."),
    GlobalOption("--discovery-srv-name", metavar="NAME", help="Suffix of the service name in SRV records."),
    _flag("--insecure-discovery", "Accept SRV records of servers without TLS.", can_be_off=True),
    GlobalOption("--user", metavar="NAME[:PASSWORD]", help="User name. Prompts for a missing password."),
    GlobalOption("--password", metavar="TEXT", help="Password of --user."),
    GlobalOption("--auth-jwt-token", metavar="TOKEN", help="JSON Web Token to use instead of a user and password."),
    _duration("--dial-timeout", "Timeout for connecting.  [default: 2s]"),
    _duration("--command-timeout", "Timeout for short-running commands.  [default: 5s]"),
    _duration("--keepalive-time", "Interval between keepalive pings."),
    _duration("--keepalive-timeout", "Timeout for the response to a keepalive ping."),
    _limit("--max-request-bytes", "Maximum size of a gRPC request; 0 leaves the limit to the server."),
    _limit("--max-recv-bytes", "Maximum size of a gRPC response; 0 means 2 GiB."),
    GlobalOption(
        "-w",
        "--write-out",
        metavar="FORMAT",
        shell_complete=complete_words(FORMATS),
        help="Output format: simple, json, fields, table or protobuf.  [default: simple]",
    ),
    _flag("--hex", "Print keys and values as hexadecimal bytes."),
    _flag("--debug", "Print settings, connection events and tracebacks."),
)


def print_settings(settings: GlobalSettings) -> None:
    """Print all global options as environment variables on standard error, as etcdctl does. Passwords are hidden."""
    for name in sorted(option.setting for option in GLOBAL_OPTIONS):
        click.echo(f"ETCDCTL_{name.upper()}={_setting_text(name, getattr(settings, name))}", err=True)


def cluster_options(settings: GlobalSettings, with_variables: bool = True) -> list[str]:
    """The options that another command needs to reach the same cluster as the same user. They have no password.

    Args:
        with_variables: whether to include options that environment variables set, which the same shell does not need. A
            user from a variable is never included, because ``--user`` would override the password in the variable.
    """
    values = {
        "profile": settings.profile,
        "endpoints": _without_passwords(settings.endpoints),
        "discovery_srv": settings.discovery_srv,
        "discovery_srv_name": settings.discovery_srv_name,
        "cacert": settings.cacert,
        "cert": settings.cert,
        "key": settings.key,
        "user": settings.user.partition(":")[0],
    }
    return [
        f"--{name.replace('_', '-')}={value}"
        for name, value in values.items()
        if name in settings.given and ((with_variables and name != "user") or not _is_in_environment(name, value))
    ]


def _is_in_environment(name: str, value: str) -> bool:
    texts = (os.environ.get(prefix + name.upper(), "") for prefix in PREFIXES)
    text = next(filter(None, texts), "")
    return value == (text.partition(":")[0] if name == "user" else text)


def _without_passwords(endpoints: Iterable[str]) -> str:
    return re.sub("[^/,]*:[^/].*@", f"{_HIDDEN}@", ",".join(endpoints))


def _setting_text(name: str, value: object) -> str:
    match value:
        case bool():
            return str(value).lower()
        case float():
            return duration_text(value)
        case tuple():
            return f"[{_without_passwords(value)}]"
        case None | "":
            return ""
    if name in ("password", "auth_jwt_token"):
        return _HIDDEN
    user, _, password = str(value).partition(":")
    return f"{user}:{_HIDDEN}" if name == "user" and password else str(value)

"""Collects options from flags, environment variables and the configuration file, as strings.

A flag overrides an environment variable, which overrides the file. Of the variables, ours override etcd's.
:mod:`twistedkv.config.load` parses the values.
"""

import os
import re
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any, NamedTuple

from twisted.logger import Logger

from twistedkv.config.redaction import TOKEN_PREFIX, without_secrets
from twistedkv.config.types import BOOL, PATH, PATHS, STORAGE_URL, ValueType
from twistedkv.files.home import expand_home

ENVIRONMENT_PREFIXES = ("TWISTEDKV_", "ETCD_")  # The prefixes, in order of precedence.
DEFAULT_PREFIX = "TWISTEDKV_DEFAULT_"  # These variables are for container images. All other sources override them.
FILE_FLAGS = ("config-file", "config")  # The first of these flags is etcd's.

# The options to suggest for names that other servers use.
_FOREIGN_NAMES = {
    **dict.fromkeys(("database", "database-url", "db", "db-url", "backend"), ("storage",)),
    **dict.fromkeys(("port", "listen-port", "client-port", "peer-port"), ("listen-client-urls", "listen-peer-urls")),
    **dict.fromkeys(("ca-file", "cacert"), ("trusted-ca-file",)),
    "join-token": ("join",),
}
# Matches NAME=VALUE for the variables that have our prefixes, but belong to other programs.
_OF_OTHERS = re.compile(
    r"\w+_SERVICE_(HOST|PORT\w*)=|\w+_PORT_\d+_(TCP|UDP|SCTP)|\w+_PORT=(tcp|udp|sctp)://"  # A Kubernetes Service.
    r"|\w+_ENV_|\w+_NAME=/[^/]+/[^/]+$"  # Docker's links also set these.
    r"|[A-Z]+_(VERSION|ENDPOINTS|REPLICAS)=|ETCD_(CONF_FILE|LOG_OUTPUT)="  # Images, clients and etcd's old packages.
)

_log = Logger()


class ConfigError(Exception):
    """The configuration is invalid. The message is one line: where a value was set, the value, what was expected."""

    def __str__(self) -> str:
        return without_secrets(super().__str__())


@dataclass(frozen=True, slots=True)
class Option:
    """The definition of an option."""

    section: str
    flag: str
    kind: ValueType[Any]
    help: str
    default: str = ""  # The default is parsed like any other value.
    default_note: str = ""  # Describes a default that depends on other options; ``default`` is then empty.
    alias: str = ""  # The flag's name in other releases of etcd.
    takes_empty: bool = False  # Whether an empty value counts as a value. For other options, it means the default.

    @property
    def names(self) -> tuple[str, ...]:
        """All names of the flag."""
        return (self.flag, self.alias) if self.alias else (self.flag,)


class RawSetting(NamedTuple):
    """The value of an option, before parsing."""

    text: str
    source: str  # Where the value was set, for error messages: "--name", "TWISTEDKV_NAME", "name in node.toml".
    file: str = ""  # The configuration file, if it is the source.


Options = Mapping[str, Option]  # Options by their flag.
type _Layer = dict[str, RawSetting]  # The settings of one source, by any name of the option.
type _FileReader = Callable[[Options, str], Mapping[str, str]]


def gather(
    options: Options,
    flags: Mapping[str, str],
    environment: Mapping[str, str],
    read_file: _FileReader,
) -> dict[str, RawSetting]:
    """Collect the options that are set, by flag.

    Args:
        flags: values by flag, from :func:`parse_flags`.
        environment: all variables of the process.
        read_file: returns the values in the configuration file of that name, by any name of the option.

    Raises:
        ConfigError: an option is set by two of its names in one source, a variable is misspelled, a path has a
            literal ``~``, or ``read_file`` fails.
    """
    names = _by_name(options)
    from_flags = _from_flags(names, flags)
    ours, etcds, defaults = _from_environment(names, environment)
    from_file = _from_file(names, [from_flags, ours, etcds, defaults], read_file)
    settings: dict[str, RawSetting] = {}
    for layer in (defaults, from_file, etcds, ours, from_flags):  # Each layer overrides those before it.
        settings |= _by_flag(names, layer)
    return {flag: _with_home(names[flag].kind, setting) for flag, setting in settings.items()}


def _from_flags(names: Options, flags: Mapping[str, str]) -> _Layer:
    for flag in flags:
        if problem := _if_unknown(names, flag, "--"):  # An embedding program may not have started Twisted's log.
            warnings.warn(problem, RuntimeWarning, stacklevel=4)
    return {flag: RawSetting(text, f"--{flag}") for flag, text in flags.items()}


def _from_environment(names: Options, environment: Mapping[str, str]) -> list[_Layer]:
    """A layer for each of ``ENVIRONMENT_PREFIXES``, and one for ``DEFAULT_PREFIX``."""
    flags = (*names, *FILE_FLAGS)
    unused = _variables_with_our_prefixes(environment)
    layers = []
    for prefix in (*ENVIRONMENT_PREFIXES, DEFAULT_PREFIX):
        variables = {flag: prefix + _as_variable(flag) for flag in flags}
        layers.append({flag: RawSetting(unused.pop(name), name) for flag, name in variables.items() if name in unused})
    for variable, text in sorted(unused.items()):
        if not _OF_OTHERS.match(f"{variable}={text}"):
            _check_unknown_variable(variable, flags)
    return layers


def _variables_with_our_prefixes(environment: Mapping[str, str]) -> dict[str, str]:
    # A file of variables may begin with a byte order mark, which is then a part of the first name.
    variables = {name.removeprefix("\ufeff"): text for name, text in environment.items()}
    # etcd pkg/flags/flag.go: an empty variable counts as unset.
    return {name: text for name, text in variables.items() if name.startswith(ENVIRONMENT_PREFIXES) and text}


def _as_variable(flag: str) -> str:
    return flag.upper().replace("-", "_")


def _from_file(names: Options, layers: Iterable[_Layer], read_file: _FileReader) -> _Layer:
    """The settings in the configuration file. The first of ``layers`` that names a file chooses it."""
    path = expand_home(next((layer[flag].text for layer in layers for flag in FILE_FLAGS if flag in layer), ""))
    texts = read_file(names, path) if path else {}
    return {name: RawSetting(text, f"{name} in {path}", path) for name, text in texts.items()}


def _check_unknown_variable(variable: str, flags: Iterable[str]) -> None:
    """Refuse a variable that resembles an option, and log any other."""
    prefix = next(prefix for prefix in (DEFAULT_PREFIX, *ENVIRONMENT_PREFIXES) if variable.startswith(prefix))
    options, name = [_as_variable(flag) for flag in flags], variable.removeprefix(prefix).upper()
    advice = nearest(options, name, prefix, cutoff=0.75)  # Below this, LOG_DIR would resemble WAL_DIR.
    # Many scripts and images have variables of their own with etcd's prefix, so it needs a closer match.
    if advice and (prefix != "ETCD_" or get_close_matches(name, options, cutoff=0.9)):
        raise ConfigError(f"unknown environment variable {variable}{advice} Rename or unset it")
    _log.warn("unrecognized environment variable {variable}{advice}", variable=variable, advice=advice)


def parse_flags(options: Options, arguments: Sequence[str], runner_flags: Collection[str] = ()) -> dict[str, str]:
    """Values by flag name, without dashes. If a flag is repeated, the last value counts.

    The syntax is that of Go's ``flag`` package: one dash or two, ``--flag=value`` or ``--flag value``; a boolean
    flag without a value is true. ``runner_flags`` are those of twistd or twist, and only improve the error.

    Raises:
        ConfigError: a flag is unknown or has no value, or an argument is not a flag.
    """
    flags: dict[str, str] = {}
    names = _by_name(options)
    left = iter(arguments)
    for argument in left:
        if not argument.startswith("-") or not argument.strip("-"):
            if argument.startswith(TOKEN_PREFIX):
                raise ConfigError("a token must follow --join")
            if flags.get("join", "").startswith(TOKEN_PREFIX):  # The argument may be the rest of the token.
                raise ConfigError("unexpected argument after --join: a token must be one word, on one line")
            raise ConfigError(f"unexpected argument {argument!r}: expected an option, such as --name=a")
        dashes = 2 if argument.startswith("--") else 1
        flag, equals, text = argument[dashes:].partition("=")
        if problem := _if_unknown(names, flag, argument[:dashes]):
            if flag in runner_flags:
                problem = f"{argument[:dashes]}{flag} is an option of Twisted: put it before the word twistedkv"
            raise ConfigError(problem)
        if not equals:
            if flag in names and names[flag].kind is BOOL:
                text = "true"
            else:
                value = next(left, None)
                if value is None:
                    metavar = names[flag].kind.metavar if flag in names else "PATH"
                    raise ConfigError(f"--{flag} requires a value: --{flag} {metavar}")
                text = value
        flags[flag] = text
    return flags


def _if_unknown(names: Options, flag: str, dashes: str) -> str:
    """The message for an unknown flag; empty for a known one."""
    is_known = flag in names or flag in FILE_FLAGS
    return "" if is_known else f"unknown option {dashes}{flag}{nearest(names, flag.lower(), '--')}"


def _by_name(options: Options) -> dict[str, Option]:
    return {name: option for option in options.values() for name in option.names}


def _by_flag(names: Options, layer: _Layer) -> dict[str, RawSetting]:
    """The settings of one source by the option's first name."""
    found: dict[str, RawSetting] = {}
    for name, setting in layer.items():
        if name not in names:
            continue  # This setting is unknown, or names the configuration file.
        flag = names[name].flag
        if flag in found:
            both = f"{found[flag].source} and {setting.source}"
            raise ConfigError(f"{both} are the same option: set only one of them")
        found[flag] = setting
    return found


def _with_home(kind: ValueType[Any], setting: RawSetting) -> RawSetting:
    if kind not in (PATH, PATHS, STORAGE_URL):
        return setting
    paths = [*map(expand_home, map(str.strip, setting.text.split(",")) if kind is PATHS else [setting.text])]
    for path in (path.removeprefix("sqlite:///") for path in paths):
        if path.startswith("~"):
            reason = f"{os.path.abspath(path)} exists" if os.path.lexists(path) else "that home directory is unknown"
            raise ConfigError(f"{setting.source} has the path {path}, but {reason}: write an absolute path instead")
    return setting._replace(text=",".join(paths))


def nearest(options: Iterable[str], name: str, dashes: str, cutoff: float = 0.6) -> str:
    """The end of a message about an unknown ``name``: a suggestion of the most similar option, if there is one."""
    by_flag = {option.lower().replace("_", "-"): option for option in options}
    meant = [by_flag[flag] for flag in _FOREIGN_NAMES.get(name.lower().replace("_", "-"), ()) if flag in by_flag]
    found = meant or get_close_matches(name, by_flag.values(), n=1, cutoff=cutoff)
    return f": did you mean {' or '.join(dashes + option for option in found)}?" if found else ""


def one_line(text: object) -> str:
    """Replace each run of white space with one space."""
    return " ".join(str(text).split())

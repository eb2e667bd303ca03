"""Reads configuration files, as strings by option: TOML, and the YAML that etcd reads.

A file in TOML is flat. In YAML some options are in groups, and durations are whole nanoseconds (etcd
``server/embed/config.go``). Unlike in etcd, durations may also be written as on the command line.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from twisted.logger import Logger

from twistedkv.config.sources import ConfigError, Option, Options, nearest, one_line
from twistedkv.config.types import BOOL, DURATION
from twistedkv.files.decoding import DecodingError, decode_text
from twistedkv.files.lines import control_character_line, toml_problem

_SIDE: Final = (
    *("cert-file", "key-file", "client-cert-file", "client-key-file"),
    *("client-cert-auth", "trusted-ca-file", "auto-tls"),
)
# The options whose key is not their name.
_FLAGS: Final = {
    **{f"client-transport-security.{key}": key for key in _SIDE},
    "client-transport-security.allowed-cn": "client-cert-allowed-cn",
    "client-transport-security.allowed-hostname": "client-cert-allowed-hostname",
    **{f"peer-transport-security.{key}": f"peer-{key}" for key in (*_SIDE, "skip-client-san-verification")},
    "peer-transport-security.allowed-cn": "peer-cert-allowed-cn",
    "peer-transport-security.allowed-hostname": "peer-cert-allowed-hostname",
    **{f"socket-options.{key}": f"socket-{key}" for key in ("reuse-port", "reuse-address")},
    "discovery-config.token": "discovery-token",
    **{
        f"discovery-config.client.{key}": f"discovery-{key}"
        for key in ("endpoints", "request-timeout", "dial-timeout", "keepalive-time", "keepalive-timeout")
    },
    **{
        f"discovery-config.client.secure.{key}": f"discovery-{key}"
        for key in ("cert", "key", "cacert", "insecure-transport", "insecure-skip-tls-verify")
    },
    "discovery-config.client.auth.username": "discovery-user",
    "discovery-config.client.auth.password": "discovery-password",
    "experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries",
}
# Keys of etcd 3.0 to 3.4 that later releases ignore, and what took their place.
_FORMER: Final = {
    "debug": "log-level",
    "log-package-levels": "log-level",
    "log-output": "log-outputs",
    "experimental-backend-bbolt-freelist-type": "backend-bbolt-freelist-type",
    "client-transport-security.ca-file": "trusted-ca-file",
    "peer-transport-security.ca-file": "trusted-ca-file",
    "peer-transport-security.peer-client-cert-auth": "client-cert-auth",
}
_NO_EFFECT: Final = {
    *(  # These are settings of etcd's client for --discovery-endpoints that our client does not have.
        f"discovery-config.client.{key}"
        for key in ("max-request-bytes", "max-recv-bytes", "secure.server-name", "auth.token")
    ),
    "client-transport-security.skip-client-san-verification",  # Only the addresses of peers are verified.
    "grpc-additional-server-options",  # This is for Go programs that embed etcd.
}
_NUMBERS: Final = ("N", "S", "MS", "BYTES", "DURATION")  # The placeholders of options that are numbers in etcd's file.
_GROUPS: Final = {key[: dot.start()] for key in _FLAGS for dot in re.finditer(r"\.", key)}

_log = Logger()


def read_file(options: Options, file_name: str) -> dict[str, str]:
    """The values in a file, by the names of options.

    Args:
        options: the options by all of their names.

    Raises:
        ConfigError: the file cannot be read, or has an unknown key.
    """
    text = _read(file_name)
    try:
        found, unit = tomllib.loads(text), ""
    except tomllib.TOMLDecodeError as error:
        found, unit = dict(_flat(_yaml(text, file_name, error))), "ns"
    texts, former, unknown = {}, [], []
    keys = (*options, *_FLAGS) if unit else options  # Only YAML has groups.
    unused = [key for key, value in found.items() if key in _NO_EFFECT and value]
    for key, value in found.items():
        name = _FLAGS.get(key, key)
        if key in _FORMER:
            former.append(f"{key} (now {_FORMER[key]})")
        elif name in options:
            if value is None and name == "join":  # A command that was to print the token may have failed.
                texts[name] = ""
            elif value is not None:
                texts[name] = _text_of(
                    _typed(value, options[name]) if unit else value, options[name], unit, f"{key} in {file_name}"
                )
        elif key not in _NO_EFFECT and (value is not None or key not in _GROUPS):
            unknown.append(f"unknown key {key!r} in {file_name}{nearest(keys, key, '')}")
    if unknown:
        raise ConfigError("; ".join(unknown))
    if unused:
        _log.warn("{file} has keys that have no effect: {keys}", file=file_name, keys=", ".join(unused))
    if former:
        _log.warn("{file} has keys that are ignored, as in etcd: {keys}", file=file_name, keys=", ".join(former))
    return texts


def _read(file_name: str) -> str:
    try:
        return decode_text(Path(file_name).read_bytes())
    except OSError as error:
        raise ConfigError(f"cannot read the configuration file {file_name}: {error.strerror}") from error
    except DecodingError as error:
        raise ConfigError(f"cannot read the configuration file {file_name}: {error}") from error


def _typed(value: object, option: Option) -> object:
    """A value from YAML as the boolean or number that the option takes, if it is one."""
    from twistedkv.config.goyaml import PlainScalar  # _yaml says why this import is deferred.

    if isinstance(value, PlainScalar) and option.kind is BOOL:
        return value.as_bool()
    if isinstance(value, PlainScalar) and option.kind.metavar in _NUMBERS:
        return value.as_integer()
    return value


def _text_of(value: object, option: Option, unit: str, source: str) -> str:
    """A value as it would be on the command line. For durations, a number is in ``unit``."""
    match value:
        case bool():
            return "true" if value else "false"
        case int() if option.kind.metavar == DURATION.metavar:
            return f"{value}{unit}"
        case str() | int():
            return str(value)
        case list() if all(isinstance(item, str) for item in value):
            return ",".join(value)
    raise ConfigError(f"{source} is a {type(value).__name__}: expected {option.kind.expected}")


def _yaml(text: str, file_name: str, toml_error: Exception) -> dict[Any, Any]:
    import yaml  # These modules are rarely needed, and slow to load.

    from twistedkv.config import goyaml

    try:
        document = goyaml.load(text, file_name)
    except (yaml.YAMLError, RecursionError) as error:
        if file_name.lower().endswith(".toml"):
            raise _not_toml(text, file_name, toml_error) from error
        raise ConfigError(f"the configuration file {file_name} is not YAML: {_fault_in_yaml(text, error)}") from error
    if not isinstance(document, dict):
        raise _not_toml(text, file_name, toml_error) from toml_error
    return document


def _not_toml(text: str, file_name: str, error: Exception) -> ConfigError:
    """Describe an error in TOML. The usual one is text without quotes, which the parser's message does not mention."""
    problem = toml_problem(error, text)
    found = re.search(r"at line (\d+)", problem)
    line = text.split("\n")[int(found[1]) - 1].strip() if found else ""
    bare = re.match(r"([\w.-]+)\s*=\s*[^\s\"'\[{#]", line)  # The value may be a password, so it is not shown.
    advice = f'; text needs quotes: {bare[1]} = "…"' if bare else ""
    return ConfigError(f"the configuration file {file_name} is not TOML: {one_line(problem)}{advice}")


def _fault_in_yaml(text: str, error: Exception) -> str:
    """Describe an error in YAML and its place, without the parser's name for the text."""
    problem, mark = getattr(error, "problem", None), getattr(error, "problem_mark", None)
    if hasattr(error, "character"):  # This is a ReaderError, which counts characters or bytes.
        return f"there is a control character (at line {control_character_line(text)})"
    if problem is None or mark is None:
        return one_line(error)
    advice = "; indent with spaces" if text[mark.index :].startswith("\t") else ""
    return one_line(f"{problem} (at line {mark.line + 1}, column {mark.column + 1}){advice}")


def _flat(document: Mapping[str, object], group: str = "") -> Iterator[tuple[str, object]]:
    """The keys of a YAML file and their values; those in a group begin with its name and a dot."""
    for written, value in document.items():
        key = group + written
        if key in _GROUPS and isinstance(value, dict):
            yield from _flat(value, f"{key}.")
        else:
            yield key, value

"""The user's connection options. ``tkv --help`` imports this module, so it imports next to nothing."""

import os
from dataclasses import dataclass, field, fields
from typing import Final, Literal

from twistedkv.files.home import expand_home

PREFIXES: Final = ("TWISTEDKVCTL_", "ETCDCTL_")
_YES: Final = ("1", "true", "t", "yes", "y", "on")
_NO: Final = ("0", "false", "f", "no", "n", "off")


class SetupError(ValueError):
    """The environment variables, arguments or profile do not specify a usable connection.

    Attributes:
        about: the kind of setting that is wrong.
    """

    def __init__(self, message: str, about: Literal["setting", "endpoints", "file", "command"] = "setting") -> None:
        super().__init__(message)
        self.about = about


@dataclass(slots=True)
class ConnectionOptions:
    """The connection options that the user has specified, under the names of the options of ``tkv``."""

    endpoints: tuple[str, ...] = ()  # If this is empty, the default endpoint is used.
    cacert: str = ""
    cert: str = ""
    key: str = ""
    insecure_transport: bool = True
    insecure_skip_tls_verify: bool = False
    discovery_srv: str = ""
    user: str = ""
    password: str | None = None
    auth_jwt_token: str = ""
    profile: str = ""
    # None enables auto-sync unless the user has given the endpoints, which may be a proxy's.
    auto_sync: bool | None = None
    is_complete: bool = False  # Whether the profile and local certificates have been applied.
    given: set[str] = field(default_factory=set)  # The names of the options that the user has set.


def from_environment(**overrides: str) -> ConnectionOptions:
    """Read the connection options from the environment variables of ``tkv``. Non-empty arguments override them."""
    options = ConnectionOptions()
    for name in {option.name for option in fields(ConnectionOptions)} - {"is_complete", "given"}:
        variables = (os.environ.get(prefix + name.upper()) for prefix in PREFIXES)
        if not (text := overrides.get(name) or next(filter(None, variables), "")):
            continue
        value: object = text
        if name == "endpoints":
            value = tuple(filter(None, map(str.strip, text.split(","))))
        elif name in ("cacert", "cert", "key"):
            value = expand_home(text)
        elif name == "auto_sync" or isinstance(getattr(options, name), bool):
            if (word := text.strip().lower()) not in _YES + _NO:
                raise SetupError(f"the variable for {name.upper()} must be true or false, not {text!r}")
            value = word in _YES
        setattr(options, name, value)
        options.given.add(name)
    return options

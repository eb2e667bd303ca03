"""Reads the URL of a PostgreSQL database as psql does, without the driver, which is optional.

Source: https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING-URIS

SQLAlchemy's spellings are accepted, too: ``host=a:1&host=b:2`` for several servers, ``+`` for a space in ``options``,
and characters that are not percent-encoded where their meaning is clear. No error message contains a part of the URL.
"""

import re
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import unquote

SCHEMES: Final = ("postgresql", "postgres", "postgresql+psycopg")
LOCATION: Final = ("host", "hostaddr", "port", "dbname", "service")  # The parameters that select the database.
ENCODING: Final = "in a password, % must be written as %25, @ as %40, : as %3A and / as %2F"

_AFTER_LOGIN: Final = r"(?P<servers>[^/?]*)(?P<path>/[^?]*)?(\?(?P<query>.*))?"
_READINGS: Final = (
    # This is how libpq reads a URL.
    re.compile(rf"((?P<user>[^:/@]*)(:(?P<password>[^/@]*))?@)?{_AFTER_LOGIN}", re.DOTALL),
    # This allows @ in the user, and / in a password.
    re.compile(rf"(?P<user>[^:/]*)(:(?P<password>[^@]*))?@{_AFTER_LOGIN}", re.DOTALL),
)
_SERVER: Final = re.compile(r"(\[(?P<address>[^]]+)\]|(?P<name>[^:@[\]]*))(:(?P<port>[^:]*))?")


class PostgreSQLURL(NamedTuple):
    """The parts of a PostgreSQL URL. Except for the parameters, they are as they were written."""

    user: str
    location: str  # The servers and the database.
    query: list[str]  # Each item is name=value.
    parameters: dict[str, str]  # All parts of the URL, as parameters for libpq.


def parse(url: str) -> PostgreSQLURL:
    """Split a URL, whatever its scheme is.

    Raises:
        ValueError: the URL is invalid.
    """
    rest = url.partition(":")[2]
    if not rest.startswith("//"):
        raise ValueError("// must follow the scheme")
    for reading in _READINGS:
        found = reading.fullmatch(rest, 2)
        if found:
            with suppress(ValueError):
                return _read(found.groupdict(""))
    raise ValueError(f"it cannot be parsed; ports must be numbers, parameters must be name=value, and {ENCODING}")


def _read(parts: dict[str, str]) -> PostgreSQLURL:
    if re.search("@.*/", parts["path"]):
        raise ValueError("the path has the end of a password")
    hosts, ports = _split_servers(parts["servers"].split(","))
    written = {"user": parts["user"], "password": parts["password"], "host": hosts, "port": ports}
    parameters = {name: _decode(value) for name, value in {**written, "dbname": parts["path"][1:]}.items() if value}
    query = [parameter for parameter in parts["query"].split("&") if parameter]
    listed = []  # The values of all parameters named host.
    for parameter in query:
        name, value = parameter.split("=", 1)
        name, value = _decode(name), _decode(value.replace("+", " ") if name == "options" else value)
        if not re.fullmatch(r"[\w.-]+", name):
            raise ValueError("this is not the name of a parameter")
        if (name, value) == ("ssl", "true"):  # This is JDBC's spelling.
            name, value = "sslmode", "require"
        if value:
            parameters[name] = value
            if name == "host":
                listed.append(value)
    if len(listed) > 1 or (listed and re.fullmatch(r"[\w.-]+:\d+", listed[0])):
        parameters["host"], ports = _split_servers(listed)
        if ports.strip(","):
            parameters["port"] = ports
    if not re.fullmatch("[0-9,]*", parameters.get("port", "")):
        raise ValueError("a port is not a number")
    return PostgreSQLURL(parts["user"], parts["servers"] + parts["path"], query, parameters)


def _split_servers(servers: list[str]) -> tuple[str, str]:
    """The hosts and the ports, each separated by commas."""
    hosts, ports = [], []
    for server in servers:
        found = _SERVER.fullmatch(server)
        if found is None:
            raise ValueError("this is not a host with a port")
        hosts.append(found["address"] or found["name"])
        ports.append(found["port"] or "")
    return ",".join(hosts), ",".join(ports)


def _decode(text: str) -> str:
    decoded = unquote(text, errors="strict")
    if b"\0" in decoded.encode():
        raise ValueError("libpq would ignore the rest")
    return decoded

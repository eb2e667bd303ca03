"""Reads the URL of a MySQL database without the driver, which is optional.

kine's spelling is accepted, too: https://github.com/go-sql-driver/mysql#dsn-data-source-name. As there, a password
before ``tcp(…)`` or ``unix(…)`` is not percent-encoded. No error message contains a part of the URL.
"""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from twistedkv.config.addresses import is_loopback
from twistedkv.storage.urls import with_query

SCHEMES: Final = ("mysql", "mariadb", "mysql+pymysql", "mariadb+pymysql")
PORT: Final = 3306
# These are the modes of the mysql command-line client.
SSL_MODES: Final = ("disabled", "preferred", "required", "verify_ca", "verify_identity")

_REST: Final = r"/(?P<database>[^/?@]+)(\?(?P<query>[^@]*))?"
_LOGIN: Final = r"((?P<user>[^:/]*)(:(?P<password>.*))?@)?"
_KINE: Final = re.compile(rf"{_LOGIN}(tcp\((?P<servers>[^()@]*)\)|unix\((?P<socket>/[^()]+)\)){_REST}", re.DOTALL)
_USUAL: Final = re.compile(rf"{_LOGIN}(?P<servers>[^/?@()]*){_REST}", re.DOTALL)
_SERVER: Final = re.compile(
    r"(\[(?P<address>[\w:.%]+)\]|(?P<name>([\w-]{1,63}(\.|(?![\w-])))*))(:(?P<port>[0-9]{1,5}))?"
)
_KINE_TLS: Final = {"true": "verify_identity", "false": "disabled", "skip-verify": "required", "preferred": "preferred"}
_PARAMETERS: Final = ("ssl-mode", "ssl-ca", "ssl-cert", "ssl-key", "unix-socket")
_IGNORED: Final = (  # These parameters of kine's driver have no effect here.
    *("charset", "collation", "interpolateparams", "loc", "multistatements", "parsetime", "maxallowedpacket"),
    *("allownativepasswords", "allowcleartextpasswords", "rejectreadonly", "timeout", "readtimeout", "writetimeout"),
    *("allowallfiles", "allowoldpasswords", "checkconnliveness", "clientfoundrows", "columnswithalias", "compress"),
    *("connectionattributes", "timetruncate"),
)


class ServerAddress(NamedTuple):
    """The address of one MySQL server."""

    host: str  # A host, or the path of a socket.
    port: int  # It is 0 for a socket.

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class MySQLURL:
    """The decoded parts of a MySQL URL."""

    user: str
    password: str = field(repr=False)
    servers: tuple[ServerAddress, ...]
    database: str
    tls: dict[str, str]  # This has ssl-mode, and those of ssl-ca, ssl-cert and ssl-key that are given.

    def shown(self, with_user: bool = True, with_tls: bool = False) -> str:
        """A valid URL for the same database, without the password."""
        user = f"{quote(self.user, safe='')}@" if with_user and self.user else ""
        parameters = {}
        first = self.servers[0]
        if first.port:
            servers = ",".join(map(str, self.servers))
        else:
            servers = ""
            parameters["unix-socket"] = first.host
        if with_tls and self.tls != {"ssl-mode": _default_mode(self.servers)}:
            parameters.update(self.tls)
        query = [f"{name}={quote(value)}" for name, value in parameters.items()]
        return with_query(f"mysql://{user}{servers}/{quote(self.database, safe='')}", query)


def parse(url: str) -> MySQLURL:
    """Split a URL, whatever its scheme is.

    Raises:
        ValueError: the URL is invalid.
    """
    rest = url.partition(":")[2]
    found = _KINE.fullmatch(rest, 2) or _USUAL.fullmatch(rest, 2)
    if not (found and rest.startswith("//")):
        raise ValueError("it must name a server and a database")
    parts = found.groupdict("")
    user, password = parts["user"], parts["password"]
    if found.re is _USUAL:
        user, password = unquote(user), unquote(password)
    tls = _parameters(parts["query"])
    socket = tls.pop("unix-socket", parts.get("socket"))
    hosts = parts["servers"].split(",")
    # An empty host would stand for localhost, and the password would be sent there.
    if len(hosts) > 1 and not all(hosts):
        raise ValueError("each comma must be between two servers")
    servers = (ServerAddress(socket, 0),) if socket else tuple(map(_server, hosts))
    tls.setdefault("ssl-mode", _default_mode(servers))
    return MySQLURL(user, password, servers, unquote(parts["database"]), tls)


def _default_mode(servers: tuple[ServerAddress, ...]) -> str:
    """A server on another machine has to prove its identity before it gets the password and the data."""
    return "preferred" if all(not port or is_loopback(host) for host, port in servers) else "verify_identity"


def _server(text: str) -> ServerAddress:
    found = _SERVER.fullmatch(text)
    if found:
        port = int(found["port"] or PORT)
        if 0 < port < 1 << 16:
            return ServerAddress(found["address"] or found["name"] or "localhost", port)
    raise ValueError("each server must be a host, or a host with a port from 1 to 65535")


def _parameters(query: str) -> dict[str, str]:
    found = {}
    for parameter in filter(None, query.split("&")):
        name, _, value = map(unquote, parameter.partition("="))
        name = name.lower().replace("_", "-")
        if name == "tls":
            name, value = "ssl-mode", _KINE_TLS.get(value.lower(), "unknown")
        if name in _PARAMETERS and value:
            found[name] = value
        elif name not in _IGNORED:  # A misspelled parameter must not turn the verification off.
            raise ValueError(f"its parameters must be name=value, with the names {', '.join(_PARAMETERS)}")
    if found.keys() <= {"unix-socket"}:
        return found
    mode = found["ssl-mode"] = found.get("ssl-mode", "verify_identity").lower().replace("-", "_")
    if mode not in SSL_MODES:
        raise ValueError(f"ssl-mode must be one of {', '.join(SSL_MODES)}")
    if "ssl-ca" in found and not mode.startswith("verify"):
        raise ValueError("ssl-ca requires the ssl-mode verify_identity or verify_ca")
    if mode == "verify_ca" and "ssl-ca" not in found:  # Anyone can get a certificate from a public CA.
        raise ValueError("the ssl-mode verify_ca requires ssl-ca")
    if ("ssl-key" in found and "ssl-cert" not in found) or ("ssl-cert" in found and mode in ("disabled", "preferred")):
        raise ValueError("ssl-key requires ssl-cert, which requires an ssl-mode that enforces TLS")
    return found

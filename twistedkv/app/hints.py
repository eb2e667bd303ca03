"""Commands for the user to paste into a shell on this machine, and advice for errors."""

import errno
import shlex
import shutil
import sys
from pathlib import Path
from typing import Final

from twisted.internet.error import CannotListenError

from twistedkv.config.addresses import is_wildcard, loopback
from twistedkv.config.options import Config
from twistedkv.config.sources import one_line
from twistedkv.config.urls import MemberURL

_DEFAULT_PORT: Final = 2379  # The port on which tkv looks for a member by default.
_LOOPBACK: Final = ("127.0.0.1", "::1", "localhost")  # For a member on these hosts, tkv finds the certificates itself.
_URLS: Final = "--listen-client-urls, --listen-peer-urls"


def connection_lines(config: Config) -> str:
    """Example shell commands to connect to a member with automatically created certificates.

    The first ones are short, because tkv finds the certificates of a local member. The others have all
    options: for etcdctl, if it is installed, and for curl.
    """
    files = config.own_certificates_directory.absolute()
    ca, certificate, key = (shlex.quote(str(files / name)) for name in ("ca.crt", "client.crt", "client.key"))
    url = _url_to_try(config)
    full = f"{shlex.join(any_client())} --endpoints={url} --cacert={ca} --cert={certificate} --key={key}"
    lines = [f"{full} put greeting hello", f"{full} get greeting"]
    lines.append(f"curl --cacert {ca} --cert {certificate} --key {key} {url}/health")
    if url.host in _LOOPBACK:
        short = shlex.join(tkv()) + ("" if url.port == _DEFAULT_PORT else f" --endpoints={url}")
        lines[:0] = [f"{short} put greeting hello", f"{short} get greeting"]
    return "\n".join(lines)


def _url_to_try(config: Config) -> MemberURL:
    url = min((url for url in config.listen_client_urls if url.secure), key=lambda url: url.is_socket)
    if is_wildcard(url.host):
        return url._replace(host=loopback(url.host))  # The commands use local files, so they run on this machine.
    return next((url for url in config.advertise_client_urls if url.secure), url)


def any_client() -> tuple[str, ...]:
    """The words of a command with etcdctl's options: etcdctl, if it is installed, or else tkv."""
    found = "etcdctl" if shutil.which("etcdctl") else _beside("etcdctl")
    return (found,) if found else tkv()


def tkv() -> tuple[str, ...]:
    """The words that call the tkv of this installation, which need not be the one in the PATH."""
    beside, found = _beside("tkv"), shutil.which("tkv")
    if beside is None:
        return sys.executable, "-m", "twistedkv.cli"
    return ("tkv" if found and Path(found).samefile(beside) else beside,)


def _beside(name: str) -> str | None:
    """The path of a program that is installed in the same virtual environment."""
    return shutil.which(name, path=str(Path(sys.executable).parent))


def explain_port(error: CannotListenError) -> str:
    """Explain in one line why a port cannot be opened, and what to do."""
    text = one_line(error).rstrip(".")
    match getattr(error.socketError, "errno", None):
        case errno.EADDRINUSE:
            return f"{text}; stop the program that uses it, such as another member, or choose another port ({_URLS})"
        case errno.EADDRNOTAVAIL:
            return f"{text}; set --address to an address of this machine, or listen on one or on 0.0.0.0 ({_URLS})"
    return text

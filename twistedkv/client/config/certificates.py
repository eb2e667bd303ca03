"""Finds the certificates of a member that runs on this machine, so that its administrator need not specify them.

On Linux, /proc shows the members of the same user, or all members to root. On macOS, which has no /proc, a member
records the paths of its certificates in its user's home directory, in a file that it keeps locked while it runs.
"""

import json
import os
import sys
from array import array
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address
from itertools import islice
from pathlib import Path
from typing import IO, Final

from twistedkv.client.config.profiles import profiles_file

_PROC: Final = Path("/proc")
_LISTENS: Final = "0A"  # The state TCP_LISTEN, in the fourth column of /proc/net/tcp.
_LINE_BYTES: Final = 150  # The length of a line in /proc/net/tcp.
_CERTIFICATES: Final = ("cert-file", "key-file", "trusted-ca-file")
_URLS: Final = ("listen-client-urls", "advertise-client-urls")
_PREFIXES: Final = ("TWISTEDKV_", "ETCD_")  # The prefixes of the member's environment variables.

Found = tuple[str, str, str]  # The files for --cacert, --cert and --key.


def certificates_for(port: int, host: str = "") -> Found | None:
    """The certificates for the member of twistedkv or etcd that listens on this port, or None.

    They are the client certificates that a member of twistedkv has created, or those that the member itself uses.
    Configuration files are not searched. With a loopback ``host``, members on other addresses do not count.
    """
    if not _has_proc():
        return _recorded(port)
    return next((files for _, files in _members(port, host)), None)


def is_plain(port: int, host: str) -> bool:
    """Whether a member is known to serve this port of a loopback ``host`` without TLS, and none with it."""
    return _has_proc() and {is_secure for is_secure, _ in _members(port, host)} == {False}


def _members(port: int, host: str) -> Iterator[tuple[bool, Found | None]]:
    """For each member that listens there: whether it uses TLS, and the certificates for its clients."""
    holders = _lock_holders()
    for listener, pid in ((listener, pid) for listener in _listeners(port, host) for pid in holders):
        with suppress(OSError, ValueError):  # The process has ended, or belongs to another user.
            home = _PROC / str(pid)
            opened = [os.readlink(descriptor.path) for descriptor in os.scandir(home / "fd")]
            if f"socket:[{listener}]" in opened:
                named = _option_values(home, _CERTIFICATES)
                listened, advertised = _option_values(home, _URLS)
                is_secure = uses_tls(port, listened, "" if any(named) else advertised, host)
                yield is_secure, _first_readable(_candidates(home, opened, named)) if is_secure else None


@contextmanager
def recording(port: int, named: Sequence[str], own_directory: Path) -> Iterator[None]:
    """Let :func:`certificates_for` find this process's certificates without /proc, until the end of the block.

    Args:
        named: the member's options --cert-file, --key-file and --trusted-ca-file.
        own_directory: where the member creates certificates if those options are not set.
    """
    with ExitStack() as stack:
        if not _has_proc():
            with suppress(OSError, RuntimeError):  # There is no writable home directory.
                path = _record_file(port)
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                file = stack.enter_context(path.open("a"))
                if _try_lock(file, is_shared=False):  # Otherwise another member has the port.
                    file.truncate(0)
                    files = _named_candidates(os.getcwd(), named) if any(named) else [_client_files(own_directory)]
                    json.dump(files, file)
                    file.flush()
        yield


def _recorded(port: int) -> Found | None:
    with suppress(ImportError, OSError, RuntimeError, ValueError), _record_file(port).open() as file:
        if not _try_lock(file, is_shared=True):  # Otherwise the member has ended, and another server may have the port.
            return _first_readable((authority, certificate, key) for authority, certificate, key in json.load(file))
    return None


def _record_file(port: int) -> Path:
    return profiles_file().parent / "local" / f"{port}.json"


def _try_lock(file: IO[str], is_shared: bool) -> bool:
    import fcntl  # Windows lacks this module.

    try:
        fcntl.flock(file, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _has_proc() -> bool:
    with suppress(OSError), (_PROC / "locks").open():
        return True
    return False


def _first_readable(candidates: Iterable[Found]) -> Found | None:
    return next((files for files in candidates if all(map(_is_readable, files))), None)


def _candidates(home: Path, opened: Iterable[str], named: Sequence[str]) -> Iterator[Found]:
    """The files that may be a client's certificates, best first. ``named`` are the member's options."""
    if any(named):
        yield from _named_candidates(os.readlink(home / "cwd"), named)
    else:
        for link in opened:
            if link.endswith("/lock"):  # This file is in the data directory of a twistedkv member.
                yield _client_files(Path(link).parent / "pki")


def _named_candidates(directory: str, named: Sequence[str]) -> list[Found]:
    """The candidates for a member that runs in ``directory``, and has options for its certificates."""
    if not all(named):
        return []
    certificate, key, authority = (os.path.join(directory, path) for path in named)
    # The first candidate is the files that `tkv certs` creates.
    return [_client_files(Path(certificate).parent), (authority, certificate, key)]


def _client_files(directory: Path) -> Found:
    return str(directory / "ca.crt"), str(directory / "client.crt"), str(directory / "client.key")


def _is_readable(file: str) -> bool:
    return os.access(file, os.R_OK)


def _lock_holders() -> list[int]:
    """The processes that have locked a file. Every member locks its data."""
    try:
        lines = (_PROC / "locks").read_text().splitlines()
    except OSError:
        return []
    # 1: FLOCK  ADVISORY  WRITE 4711 08:01:1234 0 EOF
    fields = [line.split() for line in lines]
    return list(dict.fromkeys(int(row[4]) for row in fields if "FLOCK" in row and row[4].isdigit()))


def _listeners(port: int, host: str) -> Iterator[str]:
    """The inodes of the sockets that listen on ``port``, without those in containers, which have ports of their own."""
    for name in ("tcp", "tcp6"):
        # The listeners come first. Read by lines, because the rest makes the kernel scan all its connections.
        # The file tcp6 is missing on a system without IPv6.
        with suppress(FileNotFoundError), (_PROC / "net" / name).open("rb", _LINE_BYTES) as file:
            for line in map(bytes.decode, islice(file, 1, None)):
                fields = line.split()
                if fields[3] == _LISTENS and int(fields[1].rpartition(":")[2], 16) == port:
                    words = array("I", bytes.fromhex(fields[1].partition(":")[0]))
                    if sys.byteorder == "little":
                        words.byteswap()
                    if _may_serve(words.tobytes(), host):
                        yield fields[9]


def _may_serve(listened: str | bytes, host: str) -> bool:
    """Whether a listener on this address may get the connections to a loopback ``host``, or to any host for ""."""
    try:
        address = ip_address(listened)
    except ValueError:  # A name may stand for any address.
        return True
    address = getattr(address, "ipv4_mapped", None) or address
    reached = ("127.0.0.1", "::1") if host == "localhost" else (host,)
    return not host or address.is_unspecified or str(address) in reached


def uses_tls(port: int, listened: str, advertised: str, host: str = "") -> bool:
    """Whether a member uses TLS on this port. Its certificates may be for other ports, or for its peers.

    Args:
        listened: the URLs that it listens on; "" if they are not set.
        advertised: the URLs whose scheme it uses in that case.
        host: the loopback host to which the client connects; "" for any host.
    """
    urls = [url.strip().rstrip("/") for url in (listened or advertised).split(",")]
    if listened:
        urls = [url for url in urls if url.endswith(f":{port}")]
        urls = [url for url in urls if _may_serve(url.partition("://")[2].rpartition(":")[0].strip("[]"), host)]
    return not any(url.startswith("http://") for url in urls) or any(url.startswith("https://") for url in urls)


def _option_values(home: Path, names: Iterable[str]) -> list[str]:
    """The values of options in a member's command line or environment; "" if they are not set."""
    arguments = (home / "cmdline").read_bytes().decode(errors="surrogateescape").split("\0")
    variables = (home / "environ").read_bytes().decode(errors="surrogateescape").split("\0")
    environment = dict(variable.partition("=")[::2] for variable in variables)
    values = []
    for option in names:
        flags = (f"--{option}", f"-{option}")  # Go's flags may have one dash.
        value = ""
        for at, argument in enumerate(arguments):
            name, equals, behind = argument.partition("=")
            if name in flags:
                value = behind if equals else arguments[at + 1]
        called = [prefix + option.upper().replace("-", "_") for prefix in _PREFIXES]
        values.append(value or next((environment[name] for name in called if environment.get(name)), ""))
    return values

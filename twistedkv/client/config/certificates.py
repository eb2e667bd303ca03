"""Finds the certificates of a member that runs on this machine, so that its administrator need not specify them.

This works only on Linux, and only for members of the same user, unless the user is root.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

_PROC: Final = Path("/proc")
_LISTENS: Final = "0A"  # TCP_LISTEN, in the fourth column of /proc/net/tcp
_CERTIFICATES: Final = ("cert-file", "key-file", "trusted-ca-file")
_URLS: Final = ("listen-client-urls", "advertise-client-urls")
_PREFIXES: Final = ("TWISTEDKV_", "ETCD_")  # of the member's environment variables

Found = tuple[str, str, str]  # the files for --cacert, --cert and --key


def certificates_for(port: int) -> Found | None:
    """The certificates for the member of twistedkv or etcd that listens on this port, or None.

    They are the client certificates that a member of twistedkv has created, or those that the member itself uses.
    Configuration files are not searched.
    """
    listeners = set(_listeners(port))
    for pid in _lock_holders():
        with suppress(OSError, ValueError):  # the process has ended, or belongs to another user
            home = _PROC / str(pid)
            opened = [os.readlink(descriptor.path) for descriptor in os.scandir(home / "fd")]
            sockets = {link[8:-1] for link in opened if link.startswith("socket:[")}
            if sockets & listeners:
                named = _option_values(home, _CERTIFICATES)
                listened, advertised = _option_values(home, _URLS)
                if not uses_tls(port, listened, "" if any(named) else advertised):
                    return None
                usable = (files for files in _candidates(home, opened, named) if all(map(_is_readable, files)))
                return next(usable, None)
    return None


def _candidates(home: Path, opened: Iterable[str], named: Sequence[str]) -> Iterator[Found]:
    """The files that may be a client's certificates, best first. ``named`` are the member's options."""
    if all(named):
        directory = os.readlink(home / "cwd")
        certificate, key, authority = (os.path.join(directory, path) for path in named)
        yield _client_files(Path(certificate).parent)  # made by tkv certs
        yield authority, certificate, key
    elif not any(named):
        for link in opened:
            if link.endswith("/lock"):  # in the data directory of a member of twistedkv
                yield _client_files(Path(link).parent / "pki")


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


def _listeners(port: int) -> Iterator[str]:
    """The inodes of the sockets that listen on ``port``, without those in containers, which have ports of their own."""
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError):  # without IPv6
            for line in (_PROC / "net" / name).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _LISTENS and int(fields[1].rpartition(":")[2], 16) == port:
                    yield fields[9]


def uses_tls(port: int, listened: str, advertised: str) -> bool:
    """Whether a member uses TLS on this port. Its certificates may be for other ports, or for its peers.

    Args:
        listened: the URLs that it listens on; "" if they are not set.
        advertised: the URLs whose scheme it uses in that case.
    """
    urls = [url.strip().rstrip("/") for url in (listened or advertised).split(",")]
    if listened:
        urls = [url for url in urls if url.endswith(f":{port}")]
    return not any(url.startswith("http://") for url in urls) or any(url.startswith("https://") for url in urls)


def _option_values(home: Path, names: Iterable[str]) -> list[str]:
    """The values of options in a member's command line or environment; "" if they are not set."""
    arguments = (home / "cmdline").read_bytes().decode(errors="surrogateescape").split("\0")
    variables = (home / "environ").read_bytes().decode(errors="surrogateescape").split("\0")
    environment = dict(variable.partition("=")[::2] for variable in variables)
    values = []
    for option in names:
        flags = (f"--{option}", f"-{option}")  # Go's flags may have one dash
        value = ""
        for at, argument in enumerate(arguments):
            name, equals, behind = argument.partition("=")
            if name in flags:
                value = behind if equals else arguments[at + 1]
        called = [prefix + option.upper().replace("-", "_") for prefix in _PREFIXES]
        values.append(value or next((environment[name] for name in called if environment.get(name)), ""))
    return values

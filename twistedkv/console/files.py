"""The files of the page, which browsers load from this server only."""

import gzip
from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Final, NamedTuple

from twistedkv.keyspace.redaction import as_javascript
from twistedkv.protocols.http import HeaderFields

INDEX: Final = "index.html"
_TYPES: Final = {
    "html": b"text/html; charset=utf-8",
    "css": b"text/css; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
    "mjs": b"text/javascript; charset=utf-8",
    "svg": b"image/svg+xml",
}
_IMPORT_MAP: Final = (b'<script type="importmap">', b"</script>")


class StaticFile(NamedTuple):
    """A file as it is sent."""

    fields: HeaderFields
    body: bytes  # The body is compressed with gzip, which every browser accepts.
    tag: str  # The ETag, which changes with the body.


def find_file(name: str) -> StaticFile | None:
    """The file ``name`` below ``static/``; None if there is none."""
    return _OWN_FILES.get(name)


def read_files(folder: Traversable, prefix: str = "") -> dict[str, StaticFile]:
    """Read all files of the types that browsers load, by path."""
    found: dict[str, StaticFile] = {}
    for path in folder.iterdir():
        if path.is_dir():
            found |= read_files(path, f"{prefix}{path.name}/")
        elif kind := _TYPES.get(path.name.rpartition(".")[2]):
            found[prefix + path.name] = _prepare(path.read_bytes(), kind)
    return found


def _prepare(body: bytes, kind: bytes) -> StaticFile:
    tag = f'"{sha256(body).hexdigest()[:16]}"'
    pairs = [
        (b"Content-Type", kind),
        (b"Content-Encoding", b"gzip"),
        (b"Cache-Control", b"no-cache"),  # The browser asks whether its copy is current.
        (b"ETag", tag.encode("ascii")),
        *security_fields(),
    ]
    return StaticFile(HeaderFields(pairs), gzip.compress(body, mtime=0), tag)


@cache
def security_fields() -> tuple[tuple[bytes, bytes], ...]:
    """Header fields that let the page load and call nothing but this server, and let no other page embed it."""
    index = (files("twistedkv.console") / "static" / INDEX).read_bytes()
    start, end = _IMPORT_MAP
    import_map = index.partition(start)[2].partition(end)[0]
    # The import map is the only script that is not in a file of its own.
    trusted = b64encode(sha256(import_map).digest())
    policy = (
        b"default-src 'none'; script-src 'self' 'sha256-" + trusted + b"'; style-src 'self'; img-src 'self' data:; "
        b"connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    )
    return (
        (b"Content-Security-Policy", policy),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"X-Frame-Options", b"DENY"),
        (b"Referrer-Policy", b"no-referrer"),
        (b"Cross-Origin-Opener-Policy", b"same-origin"),
        (b"Cross-Origin-Resource-Policy", b"same-origin"),
    )


# The files are read with this module, because an upgrade may replace them while the process runs.
_OWN_FILES: Final = read_files(files("twistedkv.console") / "static")
_OWN_FILES["shared/secretsteps.js"] = _prepare(as_javascript().encode(), _TYPES["js"])

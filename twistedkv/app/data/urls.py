"""Creates the storage backend for a URL, and records the URL in the data directory."""

from __future__ import annotations

import os
import re
import shlex
import sys
from importlib.metadata import EntryPoint, entry_points
from inspect import signature
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from twisted.logger import Logger
from twisted.plugin import getPlugins

from twistedkv import plugins
from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.privatefiles import replace_file
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.mysql import url as mysqlurl
from twistedkv.storage.postgresql import url as postgresqlurl

RECORD_NAME: Final = f"{DATABASE_NAME}.url"  # earlier versions ignore files whose name begins like the database's

_GROUP: Final = "twistedkv.storage"
_BUILT_IN: Final = (
    EntryPoint("memory", "twistedkv.plugins.memory:memory", _GROUP),
    *(EntryPoint(scheme, "twistedkv.plugins.mysql:mysql", _GROUP) for scheme in mysqlurl.SCHEMES),
    *(EntryPoint(scheme, "twistedkv.plugins.postgresql:postgresql", _GROUP) for scheme in postgresqlurl.SCHEMES),
    EntryPoint("sqlite", "twistedkv.plugins.sqlite:sqlite", _GROUP),
)
# Our scheme for each scheme that other programs use, without the part from a plus sign on.
_FOREIGN_SCHEMES: Final = {
    **dict.fromkeys(("pg", "pgsql", "postgres", "postgresql", "psql"), "postgresql"),
    **dict.fromkeys(("maria", "mariadb", "mysql"), "mysql"),
    **dict.fromkeys(("file", "sqlite", "sqlite3"), "sqlite"),
}
_DATA_DIR: Final = "<data-dir>"  # in the record, so that the directory can be moved

# User and password, which may contain "/" and "?", and by mistake also "@".
_LOGIN: Final = re.compile(r"://([^:/@]*)(:[^@]*)?@([^/?@]*@)*")
_SECRET_PARAMETER: Final = re.compile(r"([^=]*|options=.*)(password|passwd|pwd|secret|token|_key)", re.IGNORECASE)
_SCHEME: Final = re.compile(r"[\w+.-]+")

_log = Logger()


def open_backend(url: str, password_command: str = "") -> Backend:
    """Create the backend for ``url``. It connects later, when the storage worker calls its ``open``.

    Args:
        password_command: see ``--storage-password-command``.

    Raises:
        BackendError: there is no plugin for the scheme, or it does not work or rejects the URL. The message is one line
            without the password, and says what to do.
    """
    scheme, colon, _ = url.partition(":")
    if not (colon and _SCHEME.fullmatch(scheme)):  # it may be "host=… password=…"
        if url.startswith(("/", "./")):
            raise BackendError(f"a storage URL must start with a scheme; for this file, write sqlite:///{url}")
        raise BackendError(f"a storage URL must start with a scheme, for example {_examples()}")
    plugin = _find_plugin(scheme.lower())
    if plugin is None:
        if meant := _FOREIGN_SCHEMES.get(scheme.lower().partition("+")[0]):
            raise BackendError(f"unknown storage {scheme}:…; write {meant}:… instead")
        raise BackendError(f"unknown storage {scheme}:…; supported are {_examples()}")
    try:
        backend = plugin.make(url)
    except ValueError as error:
        raise BackendError(f"bad storage URL {scheme}:…: {error}, for example {plugin.example}") from error
    if password_command:
        if (use := Capabilities.of(backend).use_password_command) is None:
            raise BackendError(f"{without_password(url)} takes no password command; leave out that option")
        use(password_command)
    return backend


def _find_plugin(scheme: str) -> IStoragePlugin | None:
    """Find the plugin for a scheme. The first of these places that has it counts.

    1. Our own plugins, as a fixed list, because searching the metadata of all packages takes long.
    2. The entry points of other packages.
    3. ``twistedkv/plugins`` directories on the Python path, for plugins that were written for release 0.1.0.
    """
    built_in = [entry for entry in _BUILT_IN if entry.name == scheme]
    for entry in built_in or entry_points(group=_GROUP, name=scheme):
        return _load(entry)
    return next((plugin for plugin in getPlugins(IStoragePlugin, plugins) if scheme in plugin.schemes), None)


def _load(entry: EntryPoint) -> IStoragePlugin:
    """Import a plugin.

    Raises:
        BackendError: its module cannot be imported, or the object is not a plugin.
    """
    package = entry.dist.name if entry.dist else "twistedkv"
    try:
        plugin: IStoragePlugin = entry.load()
    except Exception as error:  # whatever the module does
        reason = " ".join(f"{type(error).__name__}: {error}".split())
        raise BackendError(
            f"cannot import the plugin for {entry.name}:… ({reason}); to update it and install what it needs, run "
            f"{shlex.quote(sys.executable)} -m pip install --upgrade {package}"
        ) from error
    try:
        signature(plugin.make).bind("url")
    except (AttributeError, TypeError) as error:
        raise BackendError(
            f"the package {package} has no valid plugin for {entry.name}:…; its entry point must name an object with "
            f"the method make(url), but {entry.value} is {plugin!r}"
        ) from error
    return plugin


def _examples() -> str:
    """A URL for each plugin, or just its scheme if its package would have to be imported."""
    known = {plugin.example for plugin in (*map(_load, _BUILT_IN), *getPlugins(IStoragePlugin, plugins))}
    return ", ".join([*sorted(known), *(f"{entry.name}:…" for entry in entry_points(group=_GROUP))])


def without_password(url: str) -> str:
    """Reduce a storage URL to what selects the database, for messages."""
    scheme = url.partition(":")[0]
    if scheme.lower() not in (*postgresqlurl.SCHEMES, *mysqlurl.SCHEMES):
        return _without_login(url)
    try:
        if scheme.lower() in mysqlurl.SCHEMES:
            return mysqlurl.parse(url).shown(with_user=False)
        parts = postgresqlurl.parse(url)
    except ValueError:
        return f"{scheme}:…"  # any part of it may be the password
    # Without the name of a database, the user's name selects it.
    names = postgresqlurl.LOCATION if "dbname" in parts.parameters else (*postgresqlurl.LOCATION, "user")
    query = [each for each in parts.query if unquote(each).partition("=")[0] in names]
    return _joined(scheme, parts.user if "user" in names else "", parts.place, query)


def _without_login(url: str) -> str:
    """Remove user, password and parameters from a URL of any kind."""
    return _LOGIN.sub("://", url, count=1).partition("?")[0]


def _joined(scheme: str, user: str, place: str, query: list[str]) -> str:
    return f"{scheme}://{user}{'@' if user else ''}{place}{'?' if query else ''}{'&'.join(query)}"


def shown_storage(url: str) -> tuple[str, bool]:
    """A valid storage URL that selects the same database in any directory, but has no password.

    Returns:
        The URL, and whether it is complete: nothing had to be removed.
    """
    if storage_place(url).startswith("sqlite:"):
        return storage_place(url), True
    scheme = url.partition(":")[0]
    if scheme.lower() in mysqlurl.SCHEMES:
        location = mysqlurl.parse(url)
        return location.shown(with_tls=True), not location.password
    if scheme.lower() in postgresqlurl.SCHEMES:
        parts = postgresqlurl.parse(url)
        base, query = _joined(scheme, parts.user, parts.place, []), parts.query
    else:
        base, _, rest = _LOGIN.sub(r"://\1@", url, count=1).partition("?")
        query = rest.split("&")
    parameters = "&".join(each for each in query if not _SECRET_PARAMETER.match(unquote(each)))
    shown = f"{base}{'?' if parameters else ''}{parameters}"
    return shown, shown == url


def recorded_storage(data_dir: Path) -> str | None:
    """The storage that the member in ``data_dir`` had at its last start, as :func:`record_storage` wrote it.

    Returns:
        None if it is not known, because the member is new, from an earlier version, or has its data in memory.
    """
    try:
        place = (data_dir / RECORD_NAME).read_text(errors="replace").strip()
    except OSError:
        return None
    return place.replace(_DATA_DIR, os.path.abspath(data_dir), 1) or None


def recorded_since_s(data_dir: Path) -> float | None:
    """When the data in ``data_dir`` was created, restored or moved; None if :func:`recorded_storage` is not known."""
    try:
        return (data_dir / RECORD_NAME).stat().st_mtime
    except OSError:
        return None


def former_storage(data_dir: Path, url: str) -> str | None:
    """Where the member in ``data_dir`` had its data, if that is known and not ``url``."""
    recorded = recorded_storage(data_dir)
    places = (storage_place(url), _usual_scheme(_without_login(url)))  # earlier releases recorded no parameters
    return None if recorded is None or _usual_scheme(recorded) in places else recorded


def record_storage(data_dir: Path, url: str) -> None:
    """Remember that the member in ``data_dir`` has its data in ``url``, without password. Blocks.

    It only serves to detect a forgotten ``--storage``, so errors are just logged.
    """
    place = storage_place(url)
    if place in ("memory:", recorded_storage(data_dir)):
        return
    movable = place.replace(f"sqlite:///{os.path.abspath(data_dir)}/", f"sqlite:///{_DATA_DIR}/", 1)
    try:
        replace_file(data_dir / RECORD_NAME, f"{movable}\n".encode())
    except OSError as error:
        _log.warn("cannot write {path}: {error}", path=str(data_dir / RECORD_NAME), error=error.strerror)


def storage_place(url: str) -> str:
    """Like :func:`without_password`, but for comparisons: a file has its absolute path, and PostgreSQL one scheme."""
    shown = without_password(url)
    scheme, slashes, path = shown.partition(":///")
    return f"sqlite:///{os.path.abspath(path)}" if slashes and scheme.lower() == "sqlite" else _usual_scheme(shown)


def _usual_scheme(url: str) -> str:
    scheme, _, rest = url.partition(":")
    return f"postgresql:{rest}" if scheme.lower() in postgresqlurl.SCHEMES else url

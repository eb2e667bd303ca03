"""Creates the storage backend for a URL, and records the URL in the data directory."""

import os
import re
import shlex
import sys
from importlib.metadata import EntryPoint, entry_points
from inspect import signature
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from twistedkv import plugins
from twistedkv.app.data.directory import DATABASE_NAME
from twistedkv.files.private import replace_file
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.optional import method_of
from twistedkv.storage.urls import ShownURL, URLRules, without_login

RECORD_NAME: Final = f"{DATABASE_NAME}.url"  # Earlier versions ignore files whose name begins like the database's.

_GROUP: Final = "twistedkv.storage"
_BUILT_IN: Final = tuple(EntryPoint(scheme, plugin, _GROUP) for scheme, plugin in plugins.BUILT_IN.items())
_DATA_DIR: Final = "<data-dir>"  # This stands for the data directory in the record, so that the directory can be moved.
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
    if not (colon and _SCHEME.fullmatch(scheme)):  # The text may be "host=… password=…", so the error must not show it.
        if url.startswith(("/", "./")):
            raise BackendError(f"a storage URL must start with a scheme; for this file, write sqlite:///{url}")
        raise BackendError(f"a storage URL must start with a scheme, for example {_examples()}")
    plugin = _find_plugin(scheme.lower())
    if plugin is None:
        raise _unknown_scheme(scheme)
    try:
        backend = plugin.make(url)
    except ValueError as error:
        raise BackendError(f"bad storage URL {scheme}:…: {error}, for example {plugin.example}") from error
    if password_command:
        use = Capabilities.of(backend).use_password_command
        if use is None:
            raise BackendError(f"{without_password(url)} takes no password command; leave out that option")
        use(password_command)
    return backend


def _find_plugin(scheme: str) -> IStoragePlugin | None:
    """Find the storage plugin for a scheme, among our own or else among the entry points of other packages.

    Our own are a fixed list, because searching the metadata of all packages takes long.
    """
    built_in = [entry for entry in _BUILT_IN if entry.name == scheme]
    for entry in built_in or entry_points(group=_GROUP, name=scheme):
        return _load(entry)
    return None


def _load(entry: EntryPoint) -> IStoragePlugin:
    """Import a plugin.

    Raises:
        BackendError: its module cannot be imported, or the object is not a plugin.
    """
    package = entry.dist.name if entry.dist else "twistedkv"
    try:
        plugin: IStoragePlugin = entry.load()
    except Exception as error:  # The plugin's module may raise anything.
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


def _unknown_scheme(scheme: str) -> BackendError:
    """The error for a scheme without a plugin. It names our scheme if other programs use this one."""
    without_driver, _, _ = scheme.lower().partition("+")
    for plugin in map(_load, _BUILT_IN):
        if without_driver in method_of(plugin, URLRules.foreign_schemes)():
            return BackendError(f"unknown storage {scheme}:…; write {plugin.schemes[0]}:… instead")
    return BackendError(f"unknown storage {scheme}:…; supported are {_examples()}")


def _examples() -> str:
    """A URL for each plugin, or just its scheme if its package would have to be imported."""
    known = {plugin.example for plugin in map(_load, _BUILT_IN)}
    return ", ".join([*sorted(known), *(f"{entry.name}:…" for entry in entry_points(group=_GROUP))])


def _plugin_of(url: str) -> IStoragePlugin | None:
    """The plugin for any text. None if there is no working one: then the defaults of :class:`URLRules` apply."""
    scheme, _, _ = url.partition(":")
    try:
        return _find_plugin(scheme.lower())
    except BackendError:  # open_backend() reports the error.
        return None


def without_password(url: str) -> str:
    """Reduce a storage URL to what selects the database, for messages."""
    try:
        return method_of(_plugin_of(url), URLRules.location_of)(url)
    except ValueError:
        scheme, _, _ = url.partition(":")
        return f"{scheme}:…"  # Any other part of the URL may be the password.


def canonical_storage(url: str) -> str:
    """Like :func:`without_password`, but for comparisons: one database always gives the same text."""
    return _normalized(without_password(url))


def _normalized(location: str) -> str:
    return method_of(_plugin_of(location), URLRules.normalized_location)(location)


def shown_storage(url: str) -> ShownURL:
    """A valid storage URL that selects the same database in any directory, but has no password."""
    return method_of(_plugin_of(url), URLRules.url_to_show)(url)


def keeps_data(url: str) -> bool:
    """Whether the data in this storage outlasts the process."""
    return method_of(_plugin_of(url), URLRules.keeps_data)()


def recorded_storage(data_dir: Path) -> str | None:
    """The storage that the member in ``data_dir`` had at its last start, as :func:`record_storage` wrote it.

    Returns:
        None if it is not known, because the member is new, from an earlier version, or has its data in memory.
    """
    try:
        location = (data_dir / RECORD_NAME).read_text(errors="replace").strip()
    except OSError:
        return None
    return location.replace(_DATA_DIR, os.path.abspath(data_dir), 1) or None


def former_storage(data_dir: Path, url: str) -> str | None:
    """Where the member in ``data_dir`` had its data, if that is known and not ``url``."""
    recorded = recorded_storage(data_dir)
    if recorded is None:
        return None
    without_parameters = _normalized(without_login(url))  # Earlier releases recorded the storage in this form.
    return None if _normalized(recorded) in (canonical_storage(url), without_parameters) else recorded


def record_storage(data_dir: Path, url: str) -> None:
    """Remember that the member in ``data_dir`` has its data in ``url``, without password. Blocks.

    It only serves to detect a forgotten ``--storage``, so errors are just logged.
    """
    location = canonical_storage(url)
    if not keeps_data(url) or location == recorded_storage(data_dir):
        return
    movable = location.replace(f":///{os.path.abspath(data_dir)}/", f":///{_DATA_DIR}/", 1)
    try:
        replace_file(data_dir / RECORD_NAME, f"{movable}\n".encode())
    except OSError as error:
        _log.warn("cannot write {path}: {error}", path=str(data_dir / RECORD_NAME), error=error.strerror)

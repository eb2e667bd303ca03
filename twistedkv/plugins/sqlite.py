"""``sqlite:///relative/path`` and ``sqlite:////absolute/path``: a file that only this member writes."""

import os

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.sql.backend import SQLBackend, parse_url
from twistedkv.storage.sql.sqlite import SQLite
from twistedkv.storage.urls import ShownURL, without_login


@implementer(IStoragePlugin)
class SQLitePlugin:
    """Creates an :class:`~twistedkv.storage.sql.backend.SQLBackend` that uses SQLite.

    For the methods after :meth:`make`, see :class:`~twistedkv.storage.urls.URLRules`.
    """

    schemes = ("sqlite",)
    example = "sqlite:///path/to/file.db"

    def make(self, url: str) -> Backend:
        """Return a backend for the file at the URL's path."""
        parsed = parse_url(url)
        if parsed.host and not parsed.username:
            path = "/".join(filter(None, (parsed.host, parsed.database)))
            raise ValueError(f"a relative path follows three slashes: sqlite:///{path}")
        if parsed.host or not parsed.database or parsed.database == ":memory:":
            raise ValueError("it needs a file name, after three slashes (relative path) or four (absolute path)")
        if parsed.query:
            raise ValueError("it must not have parameters")
        return SQLBackend(SQLite(parsed.set(drivername="sqlite")))

    def normalized_location(self, location: str) -> str:
        """The location with the absolute path of the file."""
        _, slashes, path = location.partition(":///")
        return f"sqlite:///{os.path.abspath(path)}" if slashes else location

    def url_to_show(self, url: str) -> ShownURL:
        return ShownURL(self.normalized_location(without_login(url)), is_complete=True)

    def foreign_schemes(self) -> tuple[str, ...]:
        return ("file", "sqlite", "sqlite3")


sqlite = SQLitePlugin()

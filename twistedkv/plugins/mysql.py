"""``mysql://user:password@host:port/database``: a database in MySQL or MariaDB that only this member uses."""

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.mysql.url import SCHEMES, parse
from twistedkv.storage.urls import ShownURL


@implementer(IStoragePlugin)
class MySQLPlugin:
    """Creates an :class:`~twistedkv.storage.sql.backend.SQLBackend` that uses MySQL or MariaDB through PyMySQL.

    For the methods after :meth:`make`, see :class:`~twistedkv.storage.urls.URLRules`.
    """

    schemes = SCHEMES
    example = "mysql://user@host/database"

    def make(self, url: str) -> Backend:
        """Return a backend for this database."""
        # This is slow to import, so it is imported only when needed.
        from twistedkv.storage.mysql.log import MySQLWithLog
        from twistedkv.storage.sql.backend import SQLBackend

        return SQLBackend(MySQLWithLog(parse(url)))

    def location_of(self, url: str) -> str:
        return parse(url).shown(with_user=False)

    def url_to_show(self, url: str) -> ShownURL:
        parts = parse(url)
        return ShownURL(parts.shown(with_tls=True), is_complete=not parts.password)

    def foreign_schemes(self) -> tuple[str, ...]:
        return ("maria", "mariadb", "mysql")


mysql = MySQLPlugin()

"""``postgresql://user:password@host:port/database``: a PostgreSQL database that only this member uses."""

from urllib.parse import unquote

from zope.interface import implementer

from twistedkv.storage.backend import Backend
from twistedkv.storage.interfaces import IStoragePlugin
from twistedkv.storage.postgresql.url import LOCATION, SCHEMES, parse
from twistedkv.storage.urls import ShownURL, with_query, without_secrets


@implementer(IStoragePlugin)
class PostgreSQLPlugin:
    """Creates an :class:`~twistedkv.storage.sql.backend.SQLBackend` that uses PostgreSQL through psycopg.

    For the methods after :meth:`make`, see :class:`~twistedkv.storage.urls.URLRules`.
    """

    schemes = SCHEMES
    example = "postgresql://user@host/database"

    def make(self, url: str) -> Backend:
        """Return a backend for this database. The URL means the same as for psql."""
        from twistedkv.storage.postgresql.dialect import url_with
        from twistedkv.storage.postgresql.log import PostgreSQLWithLog

        # This is slow to import, so it is imported only when needed.
        from twistedkv.storage.sql.backend import SQLBackend

        return SQLBackend(PostgreSQLWithLog(url_with(parse(url).parameters)))

    def location_of(self, url: str) -> str:
        """The location, with the user only if the URL names no database, because then the user's name selects it."""
        parts = parse(url)
        names: tuple[str, ...] = LOCATION
        user = ""
        if "dbname" not in parts.parameters:
            names = (*LOCATION, "user")
            user = parts.user
        query = [parameter for parameter in parts.query if unquote(parameter).partition("=")[0] in names]
        return with_query(_base(url, user, parts.location), query)

    def normalized_location(self, location: str) -> str:
        """The location with the scheme ``postgresql``."""
        _, _, rest = location.partition(":")
        return f"postgresql:{rest}"

    def url_to_show(self, url: str) -> ShownURL:
        parts = parse(url)
        shown = with_query(_base(url, parts.user, parts.location), without_secrets(parts.query))
        return ShownURL(shown, is_complete=shown == url)

    def foreign_schemes(self) -> tuple[str, ...]:
        return ("pg", "pgsql", "postgres", "postgresql", "psql")


def _base(url: str, user: str, location: str) -> str:
    """A URL without parameters that has the scheme of ``url``."""
    scheme, _, _ = url.partition(":")
    return f"{scheme}://{user}@{location}" if user else f"{scheme}://{location}"


postgresql = PostgreSQLPlugin()

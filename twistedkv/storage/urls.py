"""What a plugin may say about its URLs, and the defaults for URLs of the usual form.

Give the plugin any methods of :class:`URLRules`. By default, a location is the URL without its user, password and
parameters, a URL is shown without its password and secret parameters, and the data outlasts the process.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol
from urllib.parse import unquote

# User and password, which may contain "/" and "?", and by mistake also "@".
_LOGIN: Final = re.compile(r"://(?P<user>[^:/@]*)(:[^@]*)?@([^/?@]*@)*")
_SECRET_PARAMETER: Final = re.compile(r"([^=]*|options=.*)(password|passwd|pwd|secret|token|_key)", re.IGNORECASE)


class ShownURL(NamedTuple):
    """A valid URL without secrets."""

    url: str
    is_complete: bool  # Whether no secret had to be removed.


class URLRules(Protocol):
    """The optional methods of a plugin. It may leave out any of them; the body of each is the default.

    They must not block or connect.
    """

    def location_of(self, url: str) -> str:
        """The parts of a URL that select the database, for messages and comparisons. Never has a secret.

        Raises:
            ValueError: the URL is invalid. Messages then show only its scheme.
        """
        return without_login(url)

    def normalized_location(self, location: str) -> str:
        """One spelling for all results of :meth:`location_of` that mean the same database, in any working directory.

        The data directory records this text, so it must stay the same in later versions of the plugin.
        """
        return location

    def url_to_show(self, url: str) -> ShownURL:
        """A valid URL without its secrets, but with all else that is needed to connect, for the operator to copy."""
        base, _, query = _LOGIN.sub(r"://\g<user>@", url, count=1).partition("?")
        shown = with_query(base, without_secrets(query.split("&")))
        return ShownURL(shown, is_complete=shown == url)

    def keeps_data(self) -> bool:
        """Whether the data outlasts the process."""
        return True

    def foreign_schemes(self) -> tuple[str, ...]:
        """Schemes that other programs use for this database, so that an error can name the right one.

        Only built-in plugins are asked, because other packages are not imported for an unknown scheme.
        """
        return ()


def without_login(url: str) -> str:
    """Remove user, password and parameters from a URL of any kind."""
    return _LOGIN.sub("://", url, count=1).partition("?")[0]


def without_secrets(parameters: Iterable[str]) -> list[str]:
    """The parameters, each ``name=value``, that do not look like a password or a key."""
    return [parameter for parameter in parameters if not _SECRET_PARAMETER.match(unquote(parameter))]


def with_query(base: str, parameters: Iterable[str]) -> str:
    """Append parameters, each ``name=value``, to a URL that has none."""
    query = "&".join(parameters)
    return f"{base}?{query}" if query else base

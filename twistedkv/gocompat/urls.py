"""Validates the URLs of a member like etcd, with its error messages.

Source: etcd ``client/pkg/types/urls.go`` (NewURLs). URLs that Go cannot parse get one of the same messages.
"""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

NO_URLS: Final = "no valid URLs given"

_SCHEMES: Final = frozenset({"http", "https", "unix", "unixs"})
_HOST_AND_PORT: Final = re.compile(r"(?:\[[^\s\[\]]*\]|[^\s\[\]:]*):[0-9]*")


class URLsError(ValueError):
    """The URLs are invalid. The message is etcd's."""


def check_urls(texts: Sequence[str]) -> None:
    """Check that etcd would accept these as URLs of a member.

    Raises:
        URLsError: one of them is invalid, or the list is empty.
    """
    if not texts:
        raise URLsError(NO_URLS)
    for text in map(str.strip, texts):
        try:
            scheme, address, path, _, _ = urlsplit(text)
        except ValueError as error:  # The URL has an unclosed bracket.
            raise URLsError(f"{error}: {text}") from None
        if scheme not in _SCHEMES:
            raise URLsError(f"URL scheme must be http, https, unix, or unixs: {text}")
        # The text is checked, too, because urlsplit() removes tabs and line breaks.
        if not (_HOST_AND_PORT.fullmatch(address) and text.isprintable()):
            raise URLsError(f'URL address does not have the form "host:port": {text}')
        if path:
            raise URLsError(f"URL must not contain a path: {text}")

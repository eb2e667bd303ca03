"""Validation of members' URLs, with etcd's error messages."""

import re

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.gocompat.urls import URLsError, check_urls

_SCHEME = "URL scheme must be http, https, unix, or unixs: "
_PORT = 'URL address does not have the form "host:port": '
_PATH = "URL must not contain a path: "
REFUSED = {  # The responses of etcd 3.5.1 to POST /v2/members.
    "": _SCHEME,
    "x": f"{_SCHEME}x",
    "ftp://a:1": f"{_SCHEME}ftp://a:1",
    "http://a": f"{_PORT}http://a",
    "http://[::1]": f"{_PORT}http://[::1]",
    "http:a:1": f"{_PORT}http:a:1",
    "http://a:1/x": f"{_PATH}http://a:1/x",
    "http://a:1/": f"{_PATH}http://a:1/",
    "http://a:b": f"{_PORT}http://a:b",
    "http://a b:1": f"{_PORT}http://a b:1",
    "http://a\n:1": f"{_PORT}http://a\n:1",
    "http://[::1:1": "Invalid IPv6 URL: http://[::1:1",
    ":": f"{_SCHEME}:",
}
TAKEN = (
    "http://no-such-host.invalid:1",
    " https://[::1]:2380\t",
    "HTTP://a_b:99999",
    "http://:1",
    "http://a:",
    "http://a:1?x=1",
    "unix://a:1",
)


class URLTests(SynchronousTestCase):
    def test_messages_are_etcds(self) -> None:
        """Invalid URLs give etcd's error messages."""
        for url, text in REFUSED.items():
            said = self.assertRaises(URLsError, check_urls, ["http://a:1", url, "http://b"])
            self.assertEqual(str(said), text)

    def test_valid_urls(self) -> None:
        """Only the form of a URL counts: each of these is valid, whatever its host, until it gets a path."""
        for url in TAKEN:
            check_urls([url])
            with_path = re.sub(r"(\?.*)?$", r"/x\1", url.strip(), count=1)
            self.assertEqual(str(self.assertRaises(URLsError, check_urls, [with_path])), _PATH + with_path)

    def test_empty_list_is_rejected(self) -> None:
        """An empty list is rejected."""
        said = self.assertRaises(URLsError, check_urls, [])
        self.assertEqual(str(said), "no valid URLs given")

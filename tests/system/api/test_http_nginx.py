"""The HTTP API behind nginx, which speaks HTTP/1.0 to the member and buffers responses unless it is told not to."""

from base64 import b64decode
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection
from typing import Any, Final
from urllib.parse import quote

from tests.support.clients.curl import Curl
from tests.support.servers.cases.httpapi import HTTPCase, if_none_match, next_page
from tests.support.servers.launchers.nginx import Nginx
from tests.support.servers.launchers.processes import HANG_S, TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY

# By path, these work in each configuration.
SPECIAL: Final = (b"a?b", b"a%b", b"%2F", b"a#b", b"a+b", b"a b", b"\xff", b"a" + bytes(range(1, 256)))
# nginx cleans these if proxy_pass has a URI.
UNCLEAN: Final = (b"/a", b"a/", b"/", b"a//b", b".", b"..", b"a/./b", b"a/../b", b"../txn")
# nginx refuses these in any path.
REFUSED: Final = (b"\0", b"../../a", bytes(range(256)))


def key_of(entry: dict[str, Any]) -> bytes:
    return entry["key"].encode() if "key" in entry else b64decode(entry["key_base64"])


class NginxTests(HTTPCase):
    def setUp(self) -> None:
        super().setUp()
        (member,) = self.start(TwistedkvProcess, plaintext=True)
        self.kv, self.direct = self.client(member), self.curl(member, "--compressed")
        passing = f"proxy_pass {member.endpoint}"
        # With a cache, nginx keeps the conditions of a GET to itself, so that no poll would wait.
        caching = "proxy_cache cache; proxy_cache_valid any 1h; proxy_set_header If-None-Match $http_if_none_match"
        servers = {
            "plain": f"location / {{ {passing}; }}",
            "with a URI": f"location / {{ {passing}/; }}",
            "gzip": f"location / {{ {passing}; gzip on; gzip_types *; gzip_min_length 1; }}",
            "cache": f"location / {{ {passing}; }} location /kv {{ {passing}; {caching}; }}",
        }
        self.nginx = Nginx(self.directory / "nginx", servers)
        self.addCleanup(self.nginx.stop)
        self.nginx.start()

    def through(self, server: str) -> Curl:
        return replace(self.direct, address=f"http://127.0.0.1:{self.nginx.ports[server]}")

    def take_keys(self) -> list[bytes]:
        """Delete all keys, and return them."""
        everything = pb.DeleteRangeRequest(key=FROM_KEY, range_end=FROM_KEY, prev_kv=True)
        return [pair.key for pair in self.kv.call(everything).message.prev_kvs]

    def assert_names(self, server: str, target: str, key: bytes) -> None:
        with closing(HTTPConnection("127.0.0.1", self.nginx.ports[server], timeout=HANG_S)) as connection:
            connection.request("PUT", target)
            self.assertEqual((connection.getresponse().status, self.take_keys()), (201, [key]), f"{server}: {target}")

    def test_names(self) -> None:
        """The parameter ``key`` names every key. A path does so as far as nginx passes it on."""
        for server, by_path in (("plain", SPECIAL + UNCLEAN), ("with a URI", SPECIAL)):
            for key in by_path:
                self.assert_names(server, f"/kv/{quote(key, safe='')}", key)
            for key in SPECIAL + UNCLEAN + REFUSED:
                self.assert_names(server, f"/kv?key={quote(key, safe='')}", key)

    def test_pages(self) -> None:
        """``Link`` leads to the next page of every directory, even if nginx cleans paths."""
        curl = self.through("with a URI")
        for name in SPECIAL + UNCLEAN + REFUSED:
            keys = [name + b"/", name + b"/" + name]
            for key in keys:
                self.kv.call(pb.PutRequest(key=key))
            first = curl.get(f"/kv/?recursive&limit=1&prefix={quote(name + b'/', safe='')}")
            second = curl.get(next_page(first))
            self.assertEqual([key_of(each) for page in (first, second) for each in page.json()["keys"]], keys)
            self.take_keys()

    def test_all_requests(self) -> None:
        """No event is held back, and no value is kept by a cache."""
        curl = self.through("cache")
        self.check_all_requests(curl, self.direct)
        for value in (b"1", b"2"):
            self.direct.put("/kv/a", value)
            self.assertEqual(curl.get("/kv/a").body, value)

    def test_gzip(self) -> None:
        """Compression makes entity tags weak. They still work for reads and writes, and events still arrive at once."""
        curl = self.through("gzip")
        stream = curl.stream("/kv/a")
        curl.put("/kv/a", b"1")
        stream.wait_for_event("put")
        etag = curl.get("/kv/a").etag
        self.assertEqual(etag[:2], "W/")
        self.assertEqual(curl.get("/kv/a?wait=50ms", *if_none_match(etag)).status, 304)
        swaps = [curl.put("/kv/a", b"2", "-H", f"If-Match: {etag}").status for _ in range(2)]
        self.assertEqual(swaps, [200, 412])

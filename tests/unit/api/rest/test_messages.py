"""The parameter ``message``."""

from tests.support.members.messages import stored_messages
from tests.support.members.rest import RestCase


class MessageTests(RestCase):
    def test_every_write(self) -> None:
        """The message is stored with and without conditions and a TTL."""
        requests = [
            ("PUT", "/kv/d/a?"),
            ("PUT", "/kv/d/a?", "If-Match: *"),
            ("PUT", "/kv/d/a?ttl=60&"),
            ("PUT", "/kv/d/a?ttl=60&"),  # This one renews the lease.
            ("DELETE", "/kv/d/a?", "If-Match: *"),
            ("PUT", "/kv?key=d/a&"),
            ("DELETE", "/kv/d/a?"),
            ("PUT", "/kv/d/a?"),
            ("DELETE", "/kv/d/?recursive&"),
            ("POST", "/txn?"),
            ("DELETE", "/kv/d/?recursive&", "If-Match: *"),
        ]
        for number, (method, target, *headers) in enumerate(requests):
            body = b'{"then": [{"op": "put", "key": "d/a", "value": "%d"}]}' % number
            self.http(method, f"{target}message=%C3%A4+{number}", *headers, body=body)
        self.assertEqual(stored_messages(self.member), [f"ä {number}" for number in range(len(requests))])

    def test_invalid_message(self) -> None:
        """A message that is too long or is not UTF-8 changes nothing."""
        for target in ("/kv/a?", "/kv/a?ttl=60&"):
            for message in ("x" * 1001, "%FF"):
                self.assertEqual(self.put(f"{target}message={message}").status, 400)
        self.assertEqual(self.get("/kv/a").status, 404)

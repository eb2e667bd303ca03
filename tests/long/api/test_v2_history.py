"""A client of the v2 API that falls behind by more events than the server keeps."""

import contextlib
import json
from collections.abc import Iterable

import etcd

from tests.support.clients.pythonetcd import TIMEOUT_S, Aside, PythonEtcdCase
from tests.support.clients.v2 import V2Client, form

_HISTORY = 1000  # etcd's v2 store keeps this many events.


class HistoryTests(PythonEtcdCase):
    def test_configuration_daemon(self) -> None:
        """A client that lists keys and then watches, as confd does, gets every change, or an error that it has to list
        again."""
        reader, prefix, total = self.new_client(), self.root, 1500
        self.client.write(prefix + "/0", "0")
        listed = reader.read(prefix, recursive=True)
        seen = {leaf.key: leaf.value for leaf in listed.leaves}
        followed: list[str] = []

        def follow(index: int, last: str) -> int:
            while True:
                event = reader.watch(prefix, index=index, recursive=True, timeout=TIMEOUT_S)
                followed.append(event.value)
                seen[event.key] = event.value
                index = event.modifiedIndex + 1
                if event.value == last:
                    return index

        following = Aside(lambda: follow(listed.etcd_index + 1, "400"))
        self.write_many(range(1, 401))
        index = following.result()
        self.assertEqual(followed, [str(number) for number in range(1, 401)])
        self.write_many(range(401, total))  # while the reader is busy with something else
        with self.assertRaises(etcd.EtcdEventIndexCleared) as cleared:
            reader.watch(prefix, index=index, recursive=True)
        self.assertEqual(cleared.exception.payload["errorCode"], 401)
        self.assertIn(f"/{index}]", cleared.exception.payload["cause"])
        listed = reader.read(prefix, recursive=True)
        seen |= {leaf.key: leaf.value for leaf in listed.leaves}
        following = Aside(lambda: follow(listed.etcd_index + 1, str(total)))
        self.write_many([total])
        following.result()
        self.assertEqual(seen, {f"{prefix}/{number}": str(number) for number in range(total + 1)})
        self.assertEqual(followed[400:], [str(total)])
        oldest = reader.watch(prefix, index=listed.etcd_index + 2 - _HISTORY, recursive=True)
        self.assertEqual(oldest.value, str(total - _HISTORY + 1))  # exactly so many are kept

    def write_many(self, numbers: Iterable[int]) -> None:
        """Write a key for each number through another client."""
        with contextlib.closing(V2Client(self.server)) as client:
            for number in numbers:
                body = b"value=%d" % number
                reply = client.ask(form("PUT", f"/v2/keys{self.root}/{number}".encode(), body))
                self.assertEqual(reply.status, 201, reply.body)
                self.assertEqual(json.loads(reply.body)["node"]["value"], str(number))

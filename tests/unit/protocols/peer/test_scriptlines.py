"""The words of etcd that the scripts of container images search for in the log."""

import json
from collections.abc import Sequence

from twisted.logger import LogEvent, Logger, capturedLogs, eventAsText

from tests.unit.protocols.peer.network import NetworkCase
from twistedkv.app.process.logging import json_line

CONNECTED = "established TCP streaming connection with remote peer"
# After each of these, Bitnami's script deletes the data directory.
OTHER_MEMBER = "ignored streaming request; ID mismatch"
OTHER_CLUSTER = '"error":"cluster ID mismatch"'
FATAL = '"level":"fatal"'


class ScriptLineTests(NetworkCase):
    def assert_found(self, events: Sequence[LogEvent], *expected: str) -> None:
        """Check what a script finds, in both formats of the log."""
        for line_of in (eventAsText, json_line):
            log = "".join(map(line_of, events))
            found = tuple(words for words in (CONNECTED, OTHER_MEMBER, OTHER_CLUSTER, FATAL) if words in log)
            self.assertEqual(found, expected, log)

    def test_connected(self) -> None:
        """A member says when it has a stream from a peer."""
        with capturedLogs() as events:
            self.network.introduce()
        self.assert_found(events, CONNECTED)

    def test_replaced_member(self) -> None:
        """A member says when a peer expects another member at its URL."""
        self.two.set_peer(1, [self.network.url(9)])  # where nobody listens
        with capturedLogs() as events:
            self.one.set_peer(3, [self.network.url(2)])
            self.network.run(1)
        self.assert_found(events, OTHER_MEMBER)

    def test_other_cluster(self) -> None:
        """A member that dials another cluster says so. The member that refuses it must not: its data is good."""
        self.network.add(3, cluster=0xC2)
        with capturedLogs() as events:
            self.network.peers[3].set_peer(1, [self.network.url(1)])
            self.network.run(1)
        refusals = [event for event in events if "refusal" in event]
        self.assertTrue(refusals)
        self.assert_found(refusals)
        self.assert_found(events, OTHER_CLUSTER)
        self.assertIn("cluster ID mismatch", [json.loads(json_line(event)).get("error") for event in events])

    def test_failure_costs_no_data(self) -> None:
        """A failed start has the level fatal for programs that parse JSON, but not in the form that deletes data."""
        with capturedLogs() as events:
            Logger().critical("the member could not start: the port is in use")
        self.assertEqual(json.loads(json_line(events[0]))["level"], "fatal")
        self.assert_found(events)

"""Compares our v2 API with etcd's, response by response; :mod:`tests.long.compat.test_v2_differential` has more."""

import json

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.v2 import NothingCame, V2Client, V2Connection, V2Request, form
from tests.support.comparison.v2badinput import AT_ONCE
from tests.support.comparison.v2comparison import equal, same_body
from tests.support.comparison.v2differential import TABLES, Run, compare_random_steps, shared_pair
from tests.support.comparison.v2pair import poll_of
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, TwistedkvProcess

_EVENT_TIMEOUT_S = HANG_S
_SILENCE_S = 0.3  # How long to wait when no response is expected; no event could confirm that none will come.
_HISTORY = 1000
_MOST_SHOWN = 12


class RandomStepsTests(SynchronousTestCase):
    """Random requests and long polls."""

    def test_random_steps_show_what_etcd_shows(self) -> None:
        """All responses and events of random requests and long polls equal etcd's."""
        compare_random_steps(seed=1, steps=200)


class V2DifferentialTests(SynchronousTestCase):
    """Specific cases on etcd and twistedkv."""

    def setUp(self) -> None:
        """Get two servers in the same state."""
        self.pair = shared_pair(EtcdProcess, TwistedkvProcess)

    def _put(self, path: bytes, body: bytes = b"value=x", method: str = "PUT") -> int:
        """Set a key on both servers, and return the index of the event."""
        reply = self.pair.ask(form(method, b"/v2/keys/" + path, body))
        return int(reply.one("x-etcd-index") or 0)

    def _delete(self, path: bytes, query: bytes = b"") -> None:
        self.pair.ask(V2Request("DELETE", b"/v2/keys/" + path + query))

    def _table(self, name: str) -> None:
        if wrong := self.pair.table(TABLES[name]):
            self.fail(f"{len(wrong)} differences\n" + "\n".join(wrong[:_MOST_SHOWN]))

    def test_directories(self) -> None:
        """Requests for the root, and for directories instead of files or the reverse, are refused as by etcd."""
        self._table("directories")

    def test_parameters(self) -> None:
        """Invalid booleans and numbers, and contradictory parameters, get etcd's errors."""
        self._table("parameters")

    def test_forms(self) -> None:
        """Malformed forms and bodies of other types are interpreted as by etcd."""
        self._table("forms")

    def test_paths(self) -> None:
        """Escapes, dots, slashes and unknown methods lead to the same keys, redirects and errors."""
        self._table("paths")

    def test_sizes(self) -> None:
        """Values and bodies up to ten megabytes are accepted, and larger ones are refused."""
        self._table("sizes")

    def test_pages(self) -> None:
        """Members, machines, statistics and auth are the same, except for ids and counters."""
        self._table("pages")

    def test_watches_from_history(self) -> None:
        """With a waitIndex in the past, a watch returns the first event from there on that etcd considers relevant for
        the key."""
        first = self._put(b"a/b")
        self._put(b"a/_h/x")
        self._put(b"a/ttl", b"value=1&ttl=5000")
        self._put(b"a/ttl", b"refresh=true&prevExist=true&ttl=6000")
        self._delete(b"a", b"?recursive=true")
        last = self._put(b"c")
        for path in (b"", b"a", b"a/b", b"a/_h/x", b"a/ttl", b"a/none"):
            for since in range(first, last + 2):
                for recursive in (True, False) if path else (True,):
                    poll = poll_of(path.split(b"/") if path else [], recursive=recursive, stream=False, since=since)
                    self.pair.finish(self.pair.open(poll))

    def test_a_stream_from_the_past_goes_on(self) -> None:
        """An intended difference: a stream gets all events from its waitIndex on, while etcd only sends the first
        one."""
        values = (b"one", b"two", b"three")
        indexes = [self._put(b"a", b"value=" + value) for value in values[:2]]
        poll = self.pair.open(poll_of([b"a"], recursive=False, stream=True, since=indexes[0]))
        indexes.append(self._put(b"a", b"value=" + values[2]))
        for index, value in zip(indexes, values, strict=True):
            line = json.loads(poll.found.next(_EVENT_TIMEOUT_S))
            self.assertEqual((line["node"]["modifiedIndex"], line["node"]["value"].encode()), (index, value))
        self.assertIn(b'"value":"one"', poll.expected.next(_EVENT_TIMEOUT_S))
        for each in (poll.expected, poll.found):
            self.assertRaises(NothingCame, each.next, _SILENCE_S)
            each.close()

    def test_the_end_of_a_watched_path_is_streamed_twice(self) -> None:
        """A stream on exactly the deleted path gets the event twice, as from etcd. Others get it once."""
        polls = [
            self.pair.open(poll_of(path, recursive=recursive, stream=True))
            for path in ([b"a"], [b"a", b"f"], [b"a", b"d"], [b"a", b"d", b"x"], [b"a", b"_h", b"x"])
            for recursive in (True, False)
        ]
        for _ in range(2):
            for path in (b"a/f", b"a/d/x", b"a/_h/x"):
                self._put(path)
            self._delete(b"a/f")
            self._put(b"a/f", b"value=y")
            self._delete(b"a/f", b"?prevValue=y")
            self._put(b"a/f")
            self._put(b"a/f", b"dir=true")
            self._delete(b"a/f", b"?dir=true")
            self._delete(b"a", b"?recursive=true")
        for poll in polls:
            self.pair.finish(poll)

    def test_a_watch_past_the_window_is_refused(self) -> None:
        """A watch can start at any of the last 1,000 events. An earlier index gives error 401."""
        last = self._put(b"w")
        for number in range(last, _HISTORY + 10):
            last = self._put(b"w" if number % 50 else b"v", b"value=%d" % number)
        answers = []
        for since in (1, *range(last - _HISTORY - 1, last - _HISTORY + 3)):
            poll = self.pair.open(poll_of([b"v"], recursive=False, stream=False, since=since))
            answers.append(poll.expected.head.status)
            self.pair.finish(poll)
        self.assertEqual(answers, [400, 400, 400, 200, 200])

    def test_a_quorum_read_does_not_wait(self) -> None:
        """With quorum=true, a wait is a normal read."""
        self._put(b"a")
        for query in (b"wait=true&quorum=true", b"wait=true&quorum=true&stream=true&waitIndex=1"):
            reply = self.pair.ask(V2Request("GET", b"/v2/keys/a?" + query))
            self.assertEqual(json.loads(reply.body)["action"], "get")

    def test_a_connection_outlives_its_watch(self) -> None:
        """After a long poll has ended, the connection can be used for the next request."""
        replies = []
        for side in self.pair.sides:
            assert isinstance(side, V2Client)
            connection = V2Connection(side.server)
            connection.send(V2Request("GET", b"/v2/keys/a?wait=true").encoded())
            head = connection.read_head()
            side.ask(form("PUT", b"/v2/keys/a", b"value=x"))
            event = b"".join(connection.read_body(head))
            replies.append((event, connection.ask(V2Request("GET", b"/v2/keys/a"))))
            connection.close()
        (expected, after), (found, then) = replies
        self.assertTrue(same_body(V2Request("GET", b"/v2/keys/a"), expected, found), f"{expected} {found}")
        self.assertTrue(equal(V2Request("GET", b"/v2/keys/a"), after, then), f"{after} {then}")

    def test_a_client_that_goes_away_frees_its_watcher(self) -> None:
        """Each long poll increases the number of watchers, which drops again when the client disconnects."""
        before = self._watchers()
        polls = [self.pair.open(poll_of([b"a"], recursive=True, stream=stream)) for stream in (True, False, True)]
        self.assertEqual(self._watchers(), [count + len(polls) for count in before])
        for poll in polls:
            poll.expected.close()
            poll.found.close()
        until(f"there are {before} watchers", lambda: self._watchers() == before)

    def _watchers(self) -> list[int]:
        pages = [side.ask(V2Request("GET", b"/v2/stats/store")) for side in self.pair.sides]
        return [json.loads(page.body)["watchers"] for page in pages]

    def test_ends_come_in_etcds_order(self) -> None:
        """Keys and directories expire in the same order, as seen by watches above, below and at their paths."""
        for request in AT_ONCE:
            self.pair.end_at_once(request)
        Run(self.pair, 1).expire()

    def test_what_is_different_for_directories(self) -> None:
        """An intended difference: changing a directory's TTL works as in etcd 3.4, while etcd 3.5 returns 500.
        Afterwards the two servers differ, so this test has to be the last of its class by name."""
        update = form("PUT", b"/v2/keys/d", b"dir=true&prevExist=true&ttl=5000")
        self._put(b"d/k")
        etcd, ours = (side.ask(update) for side in self.pair.sides)
        self.assertEqual((etcd.status, json.loads(etcd.body)["errorCode"]), (500, 300))
        self.assertEqual(ours.status, 200, ours.body)
        event = json.loads(ours.body)
        self.assertEqual((event["action"], event["node"]["ttl"], event["node"]["dir"]), ("update", 5000, True))
        self.assertEqual(event["node"]["createdIndex"] + 1, event["node"]["modifiedIndex"])
        self.assertNotIn("ttl", event["prevNode"])
        kept = json.loads(self.pair.sides[1].ask(V2Request("GET", b"/v2/keys/d/k")).body)
        self.assertEqual(kept["node"]["value"], "x")

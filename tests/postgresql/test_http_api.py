"""The HTTP API of a member in PostgreSQL that has a standby."""

from tests.support.clients.curl import WANTS_EVENTS
from tests.support.load.standbycase import StandbyCase
from tests.support.servers.cases.httpapi import CREATE_ONLY, HTTPCase, if_match, when_available
from tests.support.servers.cases.portoptions import PortOptionsCase
from tests.support.servers.cases.standby import StandbyProcess


class TakeoverTests(StandbyCase, HTTPCase):
    def test_takeover(self) -> None:
        """The standby tells clients to try again. After its takeover, a stream resumes and a lock is still held."""
        active, standby = self.curl(self.pair.active), self.curl(self.pair.standby)
        stream = active.stream("/kv/")
        lock = active.put("/kv/lock?ttl=1h", b"me", *CREATE_ONLY)
        stream.wait_for_event("put")
        stream.kill()
        active.put("/kv/missed")
        for response in (standby.get("/kv/lock"), standby.put("/kv/a"), standby.transact({})):
            self.assertEqual((response.problem, response.fields["Retry-After"]), ((503, "unavailable"), "1"))
        refused = standby.begin("/kv/", *WANTS_EVENTS, *stream.resumption())
        refused.wait_for_event("problem", status=503)
        self.assertEqual(refused.response().status, 200)  # after any other status, a browser gives up

        self.pair.active.kill9()
        self.pair.swap()
        beat = when_available(lambda: standby.put("/kv/lock?ttl=1h", b"me", *if_match(lock.etag)))
        self.assertEqual((beat.status, beat.etag), (200, lock.etag))
        resumed = standby.stream("/kv/", *stream.resumption())
        standby.delete("/kv/lock")
        resumed.wait_for_event("delete")
        self.assertEqual(resumed.changes(), [("put", "missed"), ("delete", "lock")])


class PortOptionsTests(StandbyCase, PortOptionsCase):
    def test_options_apply_to_a_standby(self) -> None:
        plaintext = StandbyProcess(self.directory / "three", None, self.pair.standby.options)
        self.set_options(plaintext)
        self.addCleanup(plaintext.kill9)
        plaintext.spawn()
        self.assert_options_apply(plaintext)

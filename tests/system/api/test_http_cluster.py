"""The HTTP API on followers, learners and replicas, and while members fail."""

from functools import partial

from tests.support.clients.curl import WANTS_EVENTS
from tests.support.servers.cases.httpapi import (
    ABSENT,
    CREATE_ONLY,
    PATIENT,
    HTTPCase,
    if_match,
    when_available,
    when_served,
)
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess


class ClusterTests(HTTPCase):
    def test_follower_and_replica(self) -> None:
        """A follower and a replica serve all requests. Without ``--replica``, a learner sends its clients away."""
        cluster = self.cluster_of(TwistedkvProcess, options=(*PATIENT, "--strict-reconfig-check=false"), secure=False)
        cluster.start()
        follower = self.curl(cluster.join(TwistedkvProcess))
        learner = cluster.add_when_allowed(TwistedkvProcess, learner=True)
        learner.spawn()
        curl = self.curl(learner)
        until("the learner has a leader", lambda: "leader" in cluster.status(learner))
        for response in (curl.get("/kv/a"), curl.put("/kv/a"), curl.get("/kv/a", *WANTS_EVENTS)):
            self.assertEqual(response.problem, (503, "unavailable"))
        learner.options += ("--replica",)
        learner.restart()
        when_available(lambda: curl.get("/kv/a"))
        self.check_all_requests(curl, follower)
        curl.delete("/kv/?recursive")
        self.check_all_requests(follower, curl)
        self.assertEqual(self.leases_of(cluster.members[0]), [])

    def test_failing_members(self) -> None:
        """A lock, a poll and a stream outlast the leader. When the majority is lost, their clients are told."""
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, secure=False)
        cluster.start()
        leader = when_served(cluster.leader)
        survivor, other = (each for each in cluster.members if each is not leader)
        curl = self.curl(survivor)
        when_available(lambda: curl.put("/kv/lock?ttl=1h", b"me", *CREATE_ONLY))
        etag = when_available(lambda: curl.get("/kv/lock")).etag
        stream = when_served(lambda: curl.stream("/kv/"))
        poll = self.poll(curl, "/kv/a", ABSENT)

        leader.kill9()
        for member in (other, survivor):
            beat = when_available(partial(self.curl(member).put, "/kv/lock?ttl=1h", b"me", *if_match(etag)))
            self.assertEqual((beat.status, beat.etag), (200, etag))
        when_available(lambda: self.curl(other).put("/kv/a", b"1", *CREATE_ONLY))
        response = poll.response()
        if response.status != 503:  # which is right if the election was slow
            self.assertEqual(response.body, b"1")

        poll = self.poll(curl, "/kv/b", ABSENT)
        other.kill9()
        for response in (poll.response(), curl.get("/kv/a"), curl.put("/kv/a"), curl.get("/kv/a", *WANTS_EVENTS)):
            self.assertEqual((response.problem, response.fields["Retry-After"]), ((503, "unavailable"), "1"))
        stream.wait_for_event("problem", status=503)

        leader.start()
        when_available(lambda: curl.put("/kv/b", b"", *CREATE_ONLY))
        resumed = when_served(lambda: self.curl(leader).stream("/kv/", *stream.resumption()))
        resumed.wait_for_event("put", key="b")
        self.assertEqual(stream.changes() + resumed.changes(), [("put", "a"), ("put", "b")])

"""Members of etcd 3.6 and 3.7 in a cluster with the v2 API. Its log entries and keys would crash them at every
start."""

from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.clients.twistedkvctl import CommandCase
from tests.support.clients.v2 import V2Client, V2Response, form
from tests.support.etcd import V3_7
from tests.support.servers.launchers.cluster import STEADY_LEADER, start_together, until
from tests.support.servers.launchers.processes import (
    Etcd36Process,
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TwistedkvProcess,
)


class LaterMembersTests(CommandCase):
    def test_later_members_join_and_can_be_restarted(self) -> None:
        """Members of etcd 3.6 and 3.7 can join a cluster whose log has v2 entries, some from etcd 3.5.

        From then on, v2 keys cannot be changed, and all members of etcd can be restarted and upgraded.
        """
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, EtcdProcess, options=STEADY_LEADER, secure=False)
        cluster.start()
        ours = cluster.members[0]
        cluster.make_leader(ours)  # an etcd 3.5 that leads would send them its log
        self.assertEqual(self.ask_v2(ours, "PUT"), 201)
        self.assertEqual(self.ask_v2(ours, "DELETE"), 200)
        for kind in (Etcd36Process, Etcd37Process):
            cluster.join(kind)
        for member in cluster.members[:2]:
            self.assertEqual(self.ask_v2(member, "PUT"), 500)
            cluster.ctl("put", "k", member.name, members=[member])
        for member in cluster.members[2:]:
            member.restart()
        upgraded = cluster.members[3]
        assert isinstance(upgraded, Etcd36Process)
        upgraded.version = V3_7
        upgraded.restart()
        cluster.wait_until_equal()

    def test_way_of_an_administrator(self) -> None:
        """While there are v2 keys, a new member waits, and doctor says why. When they are exported and deleted, it gets
        its data, and the v2 API is off until it is removed, also after a restart."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, TwistedkvProcess, secure=False)
        cluster.start()
        ours = cluster.members[:]
        self.server = ours[0]
        self.assertEqual(self.ask_v2(ours[0], "PUT"), 201)
        self.assertIn("which etcd 3.6 and later do not have\n         → Before", self.tkv("doctor"))
        new = cluster.add_when_allowed(Etcd37Process)
        new.spawn()
        until("doctor names the member that waits", lambda: "runs etcd 3.7" in self.doctor())
        # A follower refuses for a moment during an election, or until it knows the version of the leader.
        until("the v2 API is still on", lambda: self.ask_v2(ours[1], "PUT") == 200)
        self.tkv("v2", "export", "--yes")
        self.tkv("v2", "delete", "--yes")
        new.wait_until_ready()
        self.assertEqual(self.tkv("get", "/k"), "/k\nv\n")
        self.assertNotIn("v2", self.doctor())
        new.stop()
        for member in ours:
            member.stop()
        start_together(ours)
        for member in ours:
            answer = self.change_v2(member, "PUT")
            self.assertEqual(answer.status, 500)
            self.assertIn(b"runs etcd 3.7, which has no v2 API; `tkv v2 export` copies", answer.body)
        (new_id,) = (
            each["ID"]
            for each in cluster.ctl_json("member", "list", members=ours)["members"]
            if each["name"] == new.name
        )
        until("the member is removed", lambda: bool(cluster.ctl("member", "remove", f"{new_id:x}", members=ours)))
        until("the v2 API is on again", lambda: all(self.ask_v2(each, "PUT") in (200, 201) for each in ours))

    def doctor(self) -> str:
        """The output of doctor, which may find other problems."""
        assert self.server is not None
        return run(TWISTEDKVCTL, ["doctor"], self.environment(), self.home).stdout.decode()

    def ask_v2(self, member: ServerProcess, method: str) -> int:
        """Change a v2 key, and return the HTTP status."""
        return self.change_v2(member, method).status

    def change_v2(self, member: ServerProcess, method: str) -> V2Response:
        """Change a v2 key."""
        client = V2Client(member)
        try:
            return client.ask(form(method, b"/v2/keys/k", b"value=v"))
        finally:
            client.close()

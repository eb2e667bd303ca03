"""``member add``, ``replace``, ``settings`` and ``update``."""

import shutil

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.commands.operations import MemberScenarios, ctl
from tests.support.servers.launchers.processes import TwistedkvProcess


class MemberTests(MemberScenarios, CommandCase):
    kind = TwistedkvProcess

    def test_same_name_and_url(self) -> None:
        """A member whose machine was reinstalled can be replaced under its own name and URL, even if the command was
        interrupted. A member that is running is not replaced."""
        kinds = (TwistedkvProcess, TwistedkvProcess, TwistedkvProcess)
        cluster = self.cluster_of(*kinds, secure=False, options=("--strict-reconfig-check=false",))
        cluster.start()
        first, _, third = cluster.members
        old_id = cluster.id_of(third)
        command = ("member", "replace", "m3", "m3", f"--peer-urls={third.peer_url}")
        ended = ctl(first, *command[:3])  # the others are the defaults
        self.assertEqual((ended.status, ended.stdout), (1, b""))
        self.assertRegex(ended.stderr, rb"^Error: m3 \([0-9a-f]+\) is running at this peer URL")
        self.assertEqual(cluster.id_of(third), old_id)

        third.kill9()
        shutil.rmtree(third.directory / "data")
        interrupted = ctl(first, *command[:3], "--timeout=0s")
        self.assertEqual((interrupted.status, interrupted.stdout), (1, b""))
        self.assertIn(b'ETCD_INITIAL_CLUSTER_STATE="existing"', interrupted.stderr)
        third.cluster_state = "existing"
        third.spawn()
        ended = ctl(first, *command)
        self.assertEqual(ended.status, 0, ended)
        new_id = cluster.id_of(third)
        self.assertNotEqual(new_id, old_id)
        self.assertRegex(ended.stdout.decode(), f"^Member +{new_id:x} promoted in cluster")
        listed = cluster.ctl_json("member", "list")["members"]
        self.assertEqual(sorted(each["name"] for each in listed if not each.get("isLearner")), ["m1", "m2", "m3"])

    def test_refuses_while_another_member_is_down(self) -> None:
        """While another member is down, the command refuses to replace a working one, and changes nothing."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess, TwistedkvProcess, secure=False)
        cluster.start()
        cluster.members[2].kill9()
        ended = ctl(cluster.members[0], "member", "replace", "m1", "m4", "--peer-urls=http://127.0.0.1:1")
        self.assertEqual((ended.status, ended.stdout), (1, b""))
        self.assertRegex(ended.stderr, rb"^Error: cannot replace m1 \([0-9a-f]+\): m3 \([0-9a-f]+\) does not respond")
        self.assertNotIn(b"127.0.0.1:1,", ctl(cluster.members[0], "member", "list").stdout)

    def test_second_voter(self) -> None:
        """Without invitations, adding a second voter warns of the lost quorum, and names the ways out."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        ended = ctl(self.server, "member", "add", "m2", "--peer-urls=http://127.0.0.1:1")
        self.assertRegex(ended.stdout, rb"\AMember +\w+ added to cluster")
        self.assertRegex(ended.stderr, rb"quorum.*--force-new-cluster.*--learner")

    def test_update_by_name(self) -> None:
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        (member,) = self.tkv_json("member", "list")["members"]
        ended = ctl(self.server, "--user=root:pw", "member", "update", member["name"], "--peer-urls=http://127.0.0.1:1")
        self.assertEqual(ended.status, 0, ended)  # with a user, both of its calls need the reactor
        self.assertEqual(self.tkv_json("member", "list")["members"][0]["peerURLs"], ["http://127.0.0.1:1"])

    def test_settings_again(self) -> None:
        """The settings that `member add` has printed can be shown again until the member starts."""
        (self.server,) = self.start(TwistedkvProcess, plaintext=True)
        self.assertIn("all members have started", self.refusal("member", "settings", "m2"))
        urls = "--peer-urls=http://127.0.0.1:1"
        printed = self.tkv("member", "add", "m2", urls, "--learner")
        settings = printed.partition("\n\n")[2]
        self.assertIn('ETCD_NAME="m2"', settings)
        self.assertEqual(self.tkv("member", "settings", "m2"), settings)
        self.assertEqual(self.tkv("member", "settings", "m2", urls), settings)
        self.assertEqual(self.tkv_json("member", "settings", "m2")["ETCD_INITIAL_CLUSTER_STATE"], "existing")
        self.assertIn(urls, self.refusal("member", "settings", "m2", "--peer-urls=http://127.0.0.1:2"))

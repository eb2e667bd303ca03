"""A cluster of the previous release is upgraded to this one under load."""

from tests.support.clients.twistedkvctl import CommandCase
from tests.support.load.observers import WatchObserver
from tests.support.load.writing import Writer, missing
from tests.support.released.make import put_v2, request_v2
from tests.support.released.program import EarlierProcess
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv import __version__


class UpgradeTests(CommandCase):
    def test_one_member_after_the_other(self) -> None:
        """No acknowledged write is lost, a watch receives every change once and in order, keys of the v2 API remain,
        and the members have equal data, whatever releases they run."""
        cluster = self.cluster_of(*[EarlierProcess] * 3)
        cluster.start()
        members = cluster.members
        watcher = WatchObserver("watcher", members)
        watcher.start()
        self.addCleanup(watcher.finish)
        writer = Writer(lambda: [each for each in members if each.running], b"w", pause_s=0.02)
        writer.start()
        self.addCleanup(writer.finish)
        v2_keys = {}
        for member in members:
            put_v2(member, f"before-{member.name}", "value=x")
            assert isinstance(member, EarlierProcess)
            member.upgrade()
            put_v2(member, f"after-{member.name}", "value=x")
            v2_keys |= {f"/before-{member.name}": "x", f"/after-{member.name}": "x"}
            cluster.wait_until_equal()
            self.assertEqual([self.v2_keys(each) for each in members], [v2_keys] * 3)
            self.server = member
            found = [each["text"] for each in self.tkv_json("doctor")]
            # After a release, this checkout has that version until the next one.
            is_mixed = member is not members[-1] and member.release != __version__
            old = f"m3 twistedkv {member.release}"
            self.assertEqual(any(old in text for text in found), is_mixed, found)
            self.assertEqual(any(text.startswith("all members run twistedkv") for text in found), not is_mixed, found)
        writer.finish()
        for member in members:
            self.assertEqual(missing([writer], member, b"w"), [], member.name)
        watcher.wait_for(max(writer.acknowledged.values()), HANG_S)

    def test_times_of_revisions(self) -> None:
        """Upgraded members give their changes the same time, and keep the times that the earlier release has stored."""
        cluster = self.cluster_of(*[EarlierProcess] * 3)
        cluster.start()
        first, *_, last = cluster.members

        def times(member: ServerProcess) -> list[str]:
            self.server = member
            return [each["time"] for each in self.tkv_json("history", "key")]

        self.server = first
        self.put_all({"key": "before"})
        stored = {member.name: times(member) for member in cluster.members}
        for member in cluster.members:
            member.upgrade()
            last.stop()
            self.server = first
            self.put_all({"key": member.name})
            last.start()
        for member in cluster.members:
            self.assertEqual(times(member)[:1], stored[member.name])
        self.assertEqual({times(member)[-1] for member in cluster.members}, {times(first)[-1]})

    def test_messages_through_upgrade_and_rollback(self) -> None:
        """A member has the messages of the changes that it has applied with this release, whoever proposed them."""
        cluster = self.cluster_of(*[EarlierProcess] * 3)
        cluster.start()
        first, *_, last = cluster.members

        def put(message: str) -> None:
            self.server = last
            self.tkv("put", "key", "value", f"--message={message}")
            cluster.wait_until_equal()

        def messages(member: ServerProcess) -> list[str | None]:
            self.server = member
            return [each.get("message") for each in self.tkv_json("history", "--prefix", "key")][::-1]

        put("before")
        for member in cluster.members:
            member.upgrade()
            put(member.name)
        self.assertEqual(messages(first), [None, "m1", "m2", "m3"])
        self.assertEqual(messages(last), [None, None, None, "m3"])
        first.stop()
        first.is_upgraded = False
        first.start()
        put("rolled back")
        first.upgrade()
        put("again")
        self.assertEqual(messages(first), [None, "m1", "m2", "m3", None, "again"])

    def test_rollback(self) -> None:
        """One member after the other goes back to the earlier release with its data, and no write is lost."""
        cluster = self.cluster_of(*[EarlierProcess] * 3)
        members = [each for each in cluster.members if isinstance(each, EarlierProcess)]
        for member in members:
            member.is_upgraded = True
        cluster.start()
        writer = Writer(lambda: [each for each in members if each.running], b"w", pause_s=0.02)
        writer.start()
        self.addCleanup(writer.finish)
        for member in members:
            member.stop()
            member.is_upgraded = False
            member.start()
            cluster.wait_until_equal()
        writer.finish()
        self.assertNotEqual(writer.acknowledged, {})
        for member in members:
            self.assertEqual(missing([writer], member, b"w"), [], member.name)

    def test_the_way_back(self) -> None:
        """After the upgrade, a new member of the earlier release can take the place of one, and gets all data."""
        cluster = self.cluster_of(*[EarlierProcess] * 3, options=["--strict-reconfig-check=false"])
        cluster.start()
        founders = [each for each in cluster.members if isinstance(each, EarlierProcess)]
        for member in founders:
            member.upgrade()
        self.server = founders[0]
        self.put_all({"key": "value"})
        old = founders[-1]
        cluster.ctl("member", "remove", f"{cluster.id_of(old):x}", members=founders[:1])
        old.wait_for_end()
        new = cluster.add(EarlierProcess)
        new.start()
        cluster.wait_until_equal()
        self.server = new
        self.assertEqual(self.tkv("get", "key"), "key\nvalue\n")

    def v2_keys(self, member: ServerProcess) -> dict[str, str]:
        """All keys of the v2 API, after everything that was acknowledged."""
        return {node["key"]: node["value"] for node in request_v2(member, "?quorum=true")["node"]["nodes"]}

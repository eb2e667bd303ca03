"""Founding, joining and forcing a cluster: what follows from the options, the answers of members, and the log."""

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.unit.server.bootstrap.changes import THREE, Replay, add, log, move, promote, remove, urls
from twistedkv.config.urls import parse_cluster, parse_url
from twistedkv.pb import raft_pb2
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeV2
from twistedkv.raft import confchange
from twistedkv.raft.messages import Entry, EntryType, HardState, SnapshotMeta
from twistedkv.server.bootstrap.plan import (
    BootstrapError,
    BootstrapPlan,
    ForcedNewCluster,
    RunningCluster,
    VersionResponse,
    check_advertised,
    check_named,
    check_not_started,
    force_new_cluster,
    joined,
    new_cluster,
    other_urls,
    parse_members,
    parse_versions,
)
from twistedkv.state.cluster.members import MemberInfo, Membership

OURS = "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380,b=https://10.0.1.2:2380,c=https://10.0.0.3:2380"


class _Case(SynchronousTestCase):
    def refusal(self, function: Callable[..., Any], *arguments: Any) -> str:
        text = str(self.assertRaises(BootstrapError, function, *arguments))
        self.assertNotIn("\n", text)
        return text


class NewClusterTests(_Case):
    def test_ids_are_etcds(self) -> None:
        """The ids are those that etcd computes from the same options."""
        founding = new_cluster(parse_cluster("s35=http://127.0.0.1:42380"), "s35", "etcd-cluster")
        self.assertEqual(f"{founding.member_id:x}", "667880157b8812c8")
        self.assertEqual(f"{founding.cluster_id:x}", "dc50b8daae93b3e0")
        self.assertEqual(founding.hard_state, HardState(1, 0, 1))
        self.assertEqual(founding.remotes, {})

    def test_all_members_start_with_the_same_log(self) -> None:
        """All members write the same log, sorted by id, and know the URLs of the others."""
        cluster = parse_cluster(OURS)
        foundings = {name: new_cluster(cluster, name, "token") for name in cluster}
        first = foundings["a"]
        for founding in foundings.values():
            self.assertEqual((founding.cluster_id, founding.entries), (first.cluster_id, first.entries))
            self.assertEqual(founding.hard_state, HardState(1, 0, 3))
            self.assertEqual({founding.member_id, *founding.remotes}, {first.member_id, *first.remotes})
            self.assertNotIn(founding.member_id, founding.remotes)
        self.assertEqual(first.remotes[foundings["b"].member_id], ("https://10.0.0.2:2380", "https://10.0.1.2:2380"))
        changes = [ConfChange.FromString(entry.data) for entry in first.entries]
        self.assertEqual([change.node_id for change in changes], sorted(change.node_id for change in changes))
        self.assertEqual(
            [(entry.term, entry.index, entry.type) for entry in first.entries],
            [(1, index, EntryType.CONF_CHANGE) for index in (1, 2, 3)],
        )
        self.assertEqual({json.loads(change.context)["name"] for change in changes}, {"a", "b", "c"})

    def test_url_order_does_not_matter(self) -> None:
        """The order of a member's URLs does not change ids and log."""
        other = "a=https://10.0.0.1:2380,b=https://10.0.1.2:2380,b=https://10.0.0.2:2380,c=https://10.0.0.3:2380"
        self.assertEqual(new_cluster(parse_cluster(OURS), "a", "t"), new_cluster(parse_cluster(other), "a", "t"))

    def test_urls_to_query(self) -> None:
        """The URLs of all other members are queried, sorted as text, as in etcd."""
        cluster = parse_cluster("b=https://10.0.0.2:2380,a=https://10.0.0.1:2380,c=https://10.0.0.10:2380")
        self.assertEqual(
            [str(url) for url in other_urls(cluster, "a")], ["https://10.0.0.10:2380", "https://10.0.0.2:2380"]
        )

    def test_own_name_and_urls(self) -> None:
        """If the cluster lacks this member, or has other URLs for it, the error has the expected value."""
        cluster = parse_cluster(OURS)
        check_named(cluster, "a")
        self.assertIn("expected it to include this member's name, z", self.refusal(check_named, cluster, "z"))
        check_advertised(cluster, "b", [parse_url("https://10.0.1.2:2380"), parse_url("https://10.0.0.2:2380")])
        text = self.refusal(check_advertised, cluster, "b", [parse_url("https://10.0.0.2:2380")])
        self.assertIn("--initial-cluster is 'a=https://10.0.0.1:2380,b=", text)
        self.assertIn("--initial-advertise-peer-urls, https://10.0.0.2:2380", text)

    def test_started_before(self) -> None:
        """A member that was started before and has lost its log is refused, because it could vote twice."""
        started, told = MemberInfo(7, ("https://a:1",), "a", ("https://a:2",)), MemberInfo(7, ("https://a:1",))
        check_not_started(7, [])
        check_not_started(7, [RunningCluster(1, [told])])
        check_not_started(8, [RunningCluster(1, [started])])
        text = self.refusal(check_not_started, 7, [RunningCluster(1, [told]), RunningCluster(1, [started])])
        self.assertIn("member 7 has already been bootstrapped", text)


def running(text: str, ids: Iterable[int] = range(11, 100), cluster: int = 0xC) -> RunningCluster:
    """A cluster whose members have ascending ids in this order."""
    members = parse_cluster(text)
    return RunningCluster(
        cluster,
        [
            MemberInfo(each, tuple(map(str, urls)), name)
            for each, (name, urls) in zip(ids, members.items(), strict=False)
        ],
    )


class JoinTests(_Case):
    def join(self, *clusters: RunningCluster, versions: Sequence[str] = ("3.5.0",)) -> BootstrapPlan:
        answers = [
            cluster._replace(url=f"https://10.0.0.{number}:2380", versions=VersionResponse("3.5.1", version))
            for cluster in clusters
            for number, version in zip((1, 3), versions or ("",), strict=False)
        ]
        return joined(parse_cluster(OURS), "b", answers)

    def test_ids_come_from_the_cluster(self) -> None:
        """The ids are those of the running cluster, and the log is empty."""
        founding = self.join(running(OURS))
        self.assertEqual((founding.member_id, founding.cluster_id), (12, 0xC))
        self.assertEqual(founding.remotes, {11: ("https://10.0.0.1:2380",), 13: ("https://10.0.0.3:2380",)})
        self.assertEqual((founding.entries, founding.hard_state), ((), HardState()))

    def test_names_do_not_matter(self) -> None:
        """A member that has not started has no name yet, and the others' names may differ from the options."""
        cluster = running(OURS.replace("a=", "x="))
        unnamed = [MemberInfo(each.id, each.peer_urls) for each in cluster.members]
        self.assertEqual(self.join(RunningCluster(0xC, unnamed)).member_id, 12)

    def test_no_answers(self) -> None:
        """Without any answer, the error is etcd's."""
        self.assertIn(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs",
            self.refusal(self.join),
        )

    def test_a_different_cluster(self) -> None:
        """A cluster with different members is refused, and the error lists them."""
        short = ",".join(OURS.split(",")[:-1])
        self.assertIn("member count is unequal: the cluster has a=", self.refusal(self.join, running(short)))
        self.assertIn("member count is unequal", self.refusal(self.join, running(OURS + ",d=https://10.0.0.4:2380")))
        moved = running(OURS.replace("10.0.0.3", "10.0.0.4"))
        self.assertIn("unmatched member while checking PeerURLs", self.refusal(self.join, moved))
        one_url_less = running(OURS.replace(",b=https://10.0.1.2:2380", ""))
        self.assertIn("unmatched member while checking PeerURLs", self.refusal(self.join, one_url_less))

    def test_an_outdated_answer(self) -> None:
        """An answer from before this member was added is ignored if another one matches."""
        short = running(",".join(OURS.split(",")[:-1]))
        self.assertEqual(self.join(short, running(OURS)).member_id, 12)
        self.assertIn("member count is unequal", self.refusal(self.join, short, short))

    def test_cluster_version(self) -> None:
        """A cluster with an incompatible or unknown version is refused."""
        for versions, reason in (
            ((), "has not decided on its version"),
            (("not_decided",), "has not decided on its version"),
            (("3.8.0",), "its version is 3.8.0, and this release supports up to 3.7; install a later release"),
            (("2.3.0", "3.5.0"), "incompatible with current running cluster"),
            (("3.7.0", "3.8.0"), "incompatible with current running cluster"),
        ):
            with self.subTest(versions=versions):
                text = self.refusal(lambda versions=versions: self.join(running(OURS), versions=versions))
                self.assertIn(reason, text)
        for versions in (("3.0.0", "3.0.0"), ("3.5.0", "not_decided"), ("3.4.0", "3.5.0"), ("3.7.0", "3.6.0")):
            self.assertEqual(self.join(running(OURS), versions=versions).member_id, 12)

    def test_member_versions(self) -> None:
        """Members before 3.5 would crash. One that does not answer may be that old if the cluster version is."""

        def answers(*told: Any) -> Sequence[RunningCluster]:
            cluster = running(OURS)
            pairs = zip((1, 3), told, strict=False)
            return [
                cluster._replace(url=f"https://10.0.0.{each}:2380", versions=VersionResponse(*told))
                for each, told in pairs
            ]

        def join(*told: Any, stranger: RunningCluster | None = None) -> BootstrapPlan:
            others = [stranger] if stranger else []
            return joined(parse_cluster(OURS), "b", [*answers(*told), *others])

        text = self.refusal(join, ("3.5.1", "3.4.0"), ("3.4.23", "3.4.0"))
        self.assertIn("member c (d) at https://10.0.0.3:2380: it runs etcd 3.4.23", text)
        self.assertIn("tkv storage import", text)
        self.assertIn(
            "member c (d) at https://10.0.0.3:2380: it does not answer", self.refusal(join, ("3.5.1", "3.4.0"))
        )
        for told in (("3.5.1", "3.5.0"), ("3.5.33", "3.0.0", 2)):
            self.assertEqual(join(told).member_id, 12)
        old = VersionResponse("3.4.23", "3.4.0")
        stranger = running(OURS, cluster=0xD)._replace(url="https://10.0.0.3:2380", versions=old)
        self.assertEqual(join(("3.5.1", "3.5.0"), stranger=stranger).member_id, 12)


class AnswerTests(_Case):
    def test_members(self) -> None:
        """Member lists are read as Go writes them, and anything else is a ValueError."""
        body = (
            b'[{"id":7383792418829112008,"peerURLs":["http://a:1"],"name":"a","clientURLs":["http://a:2"]},'
            b'{"id":18446744073709551615,"peerURLs":["http://b:1"],"isLearner":true}]\n'
        )
        self.assertEqual(
            parse_members(body),
            [
                MemberInfo(7383792418829112008, ("http://a:1",), "a", ("http://a:2",)),
                MemberInfo(2**64 - 1, ("http://b:1",), "", (), True),
            ],
        )

    @given(
        st.one_of(st.binary(), st.sampled_from([b"[]", b"null", b"{}", b"[1]", b'[{"id":"x"}]', b"[[]]", b"[" * 9999]))
    )
    def test_arbitrary_answers(self, body: bytes) -> None:
        """Arbitrary bytes are either parsed or cause a ValueError."""
        for parse in (parse_members, parse_versions):
            try:
                parse(body)
            except ValueError, RecursionError:
                continue

    def test_versions(self) -> None:
        """Versions are read as etcd writes them."""
        self.assertEqual(
            parse_versions(b'{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}'), VersionResponse("3.5.1", "3.5.0")
        )
        self.assertRaises(ValueError, parse_versions, b'{"etcdserver":"3.5.1"}')
        self.assertRaises(ValueError, parse_versions, b"[]")


class ForceNewClusterTests(_Case):
    def force(
        self, entries: Sequence[Entry], commit: int, applied: int = 0, me: int = 1, vote: int = 0, term: int = 2
    ) -> ForcedNewCluster:
        membership = Replay().apply(entries[:applied]).members
        return force_new_cluster(
            entries, HardState(term, vote, commit), SnapshotMeta(), membership, applied, me, urls(me)
        )

    def outcome(self, entries: Sequence[Entry], forced: ForcedNewCluster) -> Replay:
        """Apply the whole log from its beginning."""
        first = forced.entries[0].index if forced.entries else len(entries) + 1
        whole = [*entries[: first - 1], *forced.entries]
        self.assertEqual([entry.index for entry in whole], list(range(1, len(whole) + 1)))
        self.assertEqual(forced.hard_state.commit, len(whole))
        return Replay().apply(whole)

    def assert_alone(self, replay: Replay, me: int = 1) -> None:
        self.assertEqual(list(replay.members.members), [me])
        self.assertFalse(replay.members.members[me].is_learner)
        self.assertEqual(replay.configuration, confchange.Configuration(voters=frozenset({me})))

    def test_others_are_removed(self) -> None:
        """Each other member is removed by an entry of its own, and all existing entries remain."""
        entries = log(*THREE, b"one", b"two")
        forced = self.force(entries, commit=4, applied=3)
        self.assertEqual([confchange.decode(entry) for entry in forced.entries], [remove(2), remove(3)])
        self.assertEqual([entry.index for entry in forced.entries], [6, 7])
        self.assertEqual(forced.hard_state, HardState(2, 0, 7))
        replay = self.outcome(entries, forced)
        self.assert_alone(replay)
        self.assertEqual(replay.data, [b"one", b"two"])
        self.assertEqual(replay.members.removed, {2, 3})

    def test_repeated(self) -> None:
        """Repeating it adds nothing, whether or not the database has applied the entries."""
        entries = log(*THREE, b"one")
        forced = self.force(entries, commit=4)
        whole = [*entries, *forced.entries]
        for applied in (3, len(whole)):
            again = self.force(whole, commit=forced.hard_state.commit, applied=applied)
            self.assertEqual(again, ForcedNewCluster([], forced.hard_state))

    def test_all_other_members_are_removed(self) -> None:
        """Learners are removed, too, and members whose addition was not committed."""
        entries = log(*THREE, add(4, learner=True), remove(2), add(5))
        replay = self.outcome(entries, self.force(entries, commit=4))
        self.assert_alone(replay)
        self.assertEqual(replay.members.removed, {2, 3, 4, 5})

    def test_a_learner_is_promoted(self) -> None:
        """A learner is promoted before the last voter is removed."""
        entries = log(*THREE, add(4, learner=True))
        forced = self.force(entries, commit=4, me=4)
        self.assert_alone(self.outcome(entries, forced), 4)
        self.assertEqual(confchange.decode(forced.entries[-2]), promote(4))

    def test_a_member_that_is_not_in_the_log(self) -> None:
        """A member whose addition is not in its log adds itself."""
        entries = log(*THREE, b"one")
        forced = self.force(entries, commit=4, me=9)
        replay = self.outcome(entries, forced)
        self.assert_alone(replay, 9)
        self.assertEqual(replay.members.members[9].peer_urls, urls(9))

    def test_empty_log(self) -> None:
        """A member with an empty log starts a new cluster."""
        forced = force_new_cluster([], HardState(), SnapshotMeta(), Membership(), 0, 9, urls(9))
        self.assert_alone(self.outcome([], forced), 9)
        self.assertEqual([(entry.term, entry.index) for entry in forced.entries], [(1, 1)])

    def test_a_truncated_log(self) -> None:
        """If the log has only a snapshot, the entries follow it, with at least its term."""
        membership = Replay().apply(log(*THREE)).members
        meta = SnapshotMeta(50, 7, membership.conf_state())
        forced = force_new_cluster([], HardState(6, 2, 50), meta, membership, 50, 1, urls(1))
        self.assertEqual([(entry.term, entry.index) for entry in forced.entries], [(7, 51), (7, 52)])
        self.assertEqual(forced.hard_state, HardState(7, 0, 52))  # the vote was another term's

    def test_own_uncommitted_removal(self) -> None:
        """The removal is replaced with an empty entry, and the entries after it remain."""
        entries = log(*THREE, b"one", remove(1), b"two")
        forced = self.force(entries, commit=4, vote=3)
        self.assertEqual(forced.entries[0], Entry(2, 5, b""))
        replay = self.outcome(entries, forced)
        self.assert_alone(replay)
        self.assertEqual(replay.data, [b"one", b"", b"two"])
        self.assertEqual(forced.hard_state.vote, 3)

    def test_own_committed_removal(self) -> None:
        """A removed member is refused, because its id cannot be used again."""
        entries = log(*THREE, b"one", remove(1))
        for commit, applied in ((5, 0), (4, 5)):
            text = self.refusal(self.force, entries, commit, applied)
            self.assertIn("member 1 has been permanently removed from the cluster", text)

    def test_urls_of_another_member(self) -> None:
        """Another member with the same URLs is an error."""
        entries = log(
            *(ConfChange(type=raft_pb2.ConfChangeAddNode, node_id=2, context=MemberInfo(2, urls(9)).to_json()),)
        )
        self.assertIn("another member has its URLs", self.refusal(lambda: self.force(entries, 1, me=9)))

    def test_unsupported_changes(self) -> None:
        """Joint changes, which etcd never makes, and invalid changes are errors."""
        for data, kind in (
            (ConfChangeV2().SerializeToString(), EntryType.CONF_CHANGE_V2),
            (b"\xff", EntryType.CONF_CHANGE),
        ):
            entries = [*log(*THREE), Entry(2, 4, data, kind)]
            self.assertIn("the log has an", self.refusal(self.force, entries, 4))

    @given(st.data())
    @examples(60)
    def test_any_history(self, data: st.DataObject) -> None:
        """After any history, this member is the only one, and no entry is lost."""
        entries = data.draw(histories())
        applied = data.draw(st.integers(0, len(entries)))
        commit = data.draw(st.integers(0, len(entries)))
        me = data.draw(st.integers(1, 8))
        known = Replay().apply(entries[: max(applied, commit)]).members
        if me in known.removed:
            self.refusal(self.force, entries, commit, applied, me)
            return
        forced = self.force(entries, commit, applied, me)
        replay = self.outcome(entries, forced)
        self.assert_alone(replay, me)
        first = forced.entries[0].index if forced.entries else len(entries) + 1
        self.assertGreater(first, max(applied, commit))
        for old, new in zip(entries[first - 1 :], forced.entries, strict=False):
            if old != new:
                self.assertEqual((confchange.decode(old), new), (remove(me), Entry(old.term, old.index, b"")))
        whole = [*entries[: first - 1], *forced.entries]
        self.assertEqual(self.force(whole, len(whole), applied, me), ForcedNewCluster([], forced.hard_state))


@st.composite
def histories(draw: Any) -> list[Entry]:
    """Generate logs like Raft's: some changes are refused when applied, and none removes the last voter."""
    replay = Replay()
    items: list[ConfChange | bytes] = []
    member = st.integers(1, 6)
    changes = st.one_of(
        st.builds(add, member),
        st.builds(lambda each: add(each, learner=True), member),
        st.builds(promote, member),
        st.builds(remove, member),
        st.builds(move, member, st.integers(1, 6)),
        st.just(b"data"),
    )
    for item in draw(st.lists(changes, max_size=12)):
        before = Replay(replay.members)
        try:
            replay.apply(log(item))
        except confchange.ConfChangeError:  # nobody would be left
            replay = before
            continue
        items.append(item)
    return log(*items)

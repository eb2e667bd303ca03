"""The cluster's own nodes: created in the same steps as in etcd, and read back."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.v2.trees import new_store
from twistedkv.state.cluster.members import MemberInfo, Membership
from twistedkv.state.v2.clusternodes import (
    add_member,
    create_nodes,
    read_cluster,
    remove_member,
    set_attributes,
    set_version,
    update_member,
)
from twistedkv.state.v2.tree import V2Store

A = MemberInfo(0xBDAE9BBC11DD390D, ("http://127.0.0.1:2380",), "m1", ("http://127.0.0.1:2379",))
LEARNER = MemberInfo(0x1C, ("http://192.0.2.1:2380", "http://192.0.2.2:2380"), is_learner=True)
PROMOTED = MemberInfo(0x1C, LEARNER.peer_urls)


def files(directory: V2Store) -> dict[str, str]:
    """The values below ``/0``, by path."""
    return {
        node.path: node.value for node in directory.nodes() if node.children is None and node.path.startswith("/0/")
    }


class ChangeTests(SynchronousTestCase):
    """Changes applied from the log."""

    def setUp(self) -> None:
        self.directory, self.history = new_store()

    def assert_happened(self, *events: str) -> None:
        """Check that exactly these events happened, with consecutive indexes."""
        told = [f"{event.action} {event.node.key}" for event in self.history.events]
        self.assertEqual(told, list(events))
        self.assertEqual([event.index for event in self.history.events], list(range(1, len(events) + 1)))
        self.assertEqual(self.directory.index, len(events))

    def test_a_member_that_starts(self) -> None:
        """After adding a member, its attributes and the version, a client's first key gets index 4."""
        add_member(self.directory, A)
        set_attributes(self.directory, A)
        set_version(self.directory, "3.5.0")
        self.assertEqual(
            files(self.directory),
            {
                "/0/members/bdae9bbc11dd390d/attributes": ('{"name":"m1","clientURLs":["http://127.0.0.1:2379"]}'),
                "/0/members/bdae9bbc11dd390d/raftAttributes": '{"peerURLs":["http://127.0.0.1:2380"]}',
                "/0/version": "3.5.0",
            },
        )
        self.assert_happened(
            "create /0/members/bdae9bbc11dd390d/raftAttributes",
            "set /0/members/bdae9bbc11dd390d/attributes",
            "set /0/version",
        )

    def test_a_learner_that_is_promoted_and_removed(self) -> None:
        """A promotion updates the node; after a removal only the removed member's node is left."""
        add_member(self.directory, LEARNER)
        path = "/0/members/1c/raftAttributes"
        urls = '"peerURLs":["http://192.0.2.1:2380","http://192.0.2.2:2380"]'
        self.assertEqual(files(self.directory), {path: f'{{{urls},"isLearner":true}}'})
        update_member(self.directory, PROMOTED)
        self.assertEqual(files(self.directory), {path: f"{{{urls}}}"})
        remove_member(self.directory, 0x1C)
        self.assertEqual(files(self.directory), {"/0/removed_members/1c": ""})
        self.assertIsNone(self.directory.node("/0/members/1c"))
        self.assert_happened(f"create {path}", f"update {path}", "delete /0/members/1c", "create /0/removed_members/1c")

    def test_missing_and_existing_nodes(self) -> None:
        """Changes work even if nodes already exist or are missing, as in another member's store."""
        update_member(self.directory, LEARNER)
        add_member(self.directory, PROMOTED)
        self.assertEqual(read_cluster(self.directory).membership.members, {0x1C: PROMOTED})
        remove_member(self.directory, 7)
        remove_member(self.directory, 7)
        self.assert_happened(
            *["set /0/members/1c/raftAttributes"] * 2,
            "create /0/removed_members/7",
        )

    def test_attributes_are_encoded_like_go(self) -> None:
        """Empty fields are omitted, and strings are encoded as in Go."""
        set_attributes(self.directory, MemberInfo(1, (), "<ä>"))
        set_attributes(self.directory, MemberInfo(2, (), "", ("http://a",)))
        set_attributes(self.directory, MemberInfo(3, ()))
        values = [r'{"name":"\u003cä\u003e"}', '{"clientURLs":["http://a"]}', "{}"]
        self.assertEqual(list(files(self.directory).values()), values)


class FactTests(SynchronousTestCase):
    """Reading the nodes."""

    def test_create_and_read(self) -> None:
        """Nodes created for an existing cluster can be read back, in any order of members."""
        texts = []
        for members in ((A, LEARNER), (LEARNER, A)):
            directory, _ = new_store()
            create_nodes(directory, Membership({each.id: each for each in members}, [7, 0xAB]), "3.5.0")
            membership, version = read_cluster(directory)
            self.assertEqual((membership.members, membership.removed), ({A.id: A, 0x1C: LEARNER}, {7, 0xAB}))
            self.assertEqual((version, directory.index), ("3.5.0", 6))
            texts.append([(node.path, node.value, node.modified) for node in directory.nodes()])
        self.assertEqual(*texts)

    def test_empty_cluster(self) -> None:
        """An empty store has no members, and a cluster without members creates no nodes."""
        directory, _ = new_store()
        create_nodes(directory, Membership(), "")
        self.assertEqual((directory.index, directory.changed), (0, set()))
        membership, version = read_cluster(directory)
        self.assertEqual((membership.members, membership.removed, version), ({}, set(), ""))

    def test_malformed_nodes(self) -> None:
        """Malformed nodes raise a ValueError with a one-line message."""
        good = '{"peerURLs":["http://a:2380"]}'
        for nodes in (
            {"/0/members": "none"},
            {"/0/members/x/raftAttributes": good},
            {"/0/members/0/raftAttributes": good},
            {f"/0/members/{'1' * 17}/raftAttributes": good},
            {"/0/members/a": good},
            {"/0/members/a/attributes": "{}"},
            {"/0/members/a/raftAttributes/b": ""},
            {"/0/members/a/raftAttributes": ""},
            {"/0/members/a/raftAttributes": "[]"},
            {"/0/members/a/raftAttributes": "[" * 100_000},
            {"/0/members/a/raftAttributes": '{"peerURLs":[7]}'},
            {"/0/members/a/raftAttributes": good, "/0/members/a/attributes": '{"name":{}}'},
            {"/0/removed_members/y": ""},
            {"/0/version/a": ""},
        ):
            directory, _ = new_store()
            for path, value in nodes.items():
                directory.set(path, False, value)
            error = self.assertRaises(ValueError, read_cluster, directory)
            self.assertEqual(len(str(error).splitlines()), 1, nodes)

"""Compares ``--force-new-cluster`` with etcd's, after a majority was lost."""

import json
from typing import Any

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import Make
from tests.support.servers.launchers.processes import EtcdProcess, TwistedkvProcess

FORCE = "--force-new-cluster"


class ForceNewClusterTests(ServerCase):
    def go_on_alone(self, kind: Make) -> None:
        """The only member left of three keeps its data and its ids, and others can join again."""
        cluster = self.cluster_of(kind, kind, kind, options=["--strict-reconfig-check=false"])
        cluster.start()
        survivor = cluster.members[0]

        def ask(*words: str) -> Any:
            return json.loads(cluster.ctl(*words, "-w", "json", members=[survivor]))

        def values(*words: str) -> str:
            return cluster.ctl("get", "", "--from-key", "--print-value-only", *words, members=[survivor])

        for number in range(5):
            cluster.ctl("put", f"k{number}", f"v{number}", members=[cluster.members[1]])
        self.assertEqual(values(), "".join(f"v{number}\n" for number in range(5)))  # it has all of them
        before = ask("member", "list")
        (own,) = (each for each in before["members"] if each["name"] == survivor.name)
        cluster.kill_all()

        for options in ((FORCE,), (FORCE,), ()):  # the flag may stay for a while
            survivor.options = (*cluster.options, *options)
            survivor.start()
            listed = ask("member", "list")
            self.assertEqual(listed["members"], [own])
            self.assertEqual(listed["header"]["cluster_id"], before["header"]["cluster_id"])
            self.assertEqual(values(), "".join(f"v{number}\n" for number in range(5)))
            cluster.ctl("put", "k0", "v0", members=[survivor])
            if options:
                survivor.stop()
        added = cluster.add(kind)
        added.start()
        self.assertEqual(len(ask("member", "list")["members"]), 2)
        cluster.ctl("put", "k5", "v5", members=[added])
        self.assertEqual(values(), "".join(f"v{number}\n" for number in range(6)))

    def test_etcd(self) -> None:
        """Runs the test with etcd 3.5."""
        self.go_on_alone(EtcdProcess)

    def test_twistedkv(self) -> None:
        """Runs the test with twistedkv."""
        self.go_on_alone(TwistedkvProcess)

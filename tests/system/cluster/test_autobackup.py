"""Automatic backups of a cluster whose leader is killed."""

import os
from pathlib import Path
from urllib.request import urlopen

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.servers.cases.clustercase import ClusterCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess


class AutoBackupTests(ClusterCase):
    def newest(self, directory: Path) -> tuple[int, str]:
        """The revision and path of the newest backup; 0 if there is none."""
        names = sorted(each.name for each in directory.glob("*.db"))
        return (int(names[-1].split("-r")[1].split("-")[0]), str(directory / names[-1])) if names else (0, "")

    def test_the_leader_is_killed(self) -> None:
        """The others continue with the backups. The newest backup can be restored."""
        backups = self.directory / "backups"
        backups.mkdir()
        options = ("--backup-dir", str(backups), "--backup-every", "1s", "--backup-keep", "2")
        cluster = self.cluster = self.quick_cluster(3, *options)
        cluster.start()
        cluster.ctl("put", "k", "before")
        until("the first value is in a backup", lambda: self.newest(backups)[0] >= 2)
        leader = cluster.leader()
        leader.kill9()
        others = [each for each in cluster.members if each is not leader]
        self.put_at(others[0], "k", "after")
        revision = cluster.status(others[0])["header"]["revision"]
        until("the second value is in a backup", lambda: self.newest(backups)[0] >= revision)
        assert cluster.tls is not None
        for member in others:  # whichever of them wrote it
            with urlopen(f"{member.endpoint}/metrics", context=cluster.tls.client_context()) as response:
                self.assertRegex(
                    response.read().decode(), r"\ntwistedkv_backup_last_success_timestamp_seconds [1-9]\d+\n"
                )
        cluster.kill_all()
        self.assertLessEqual(len(list(backups.glob("*.db"))), 3)  # one may have been written but not yet replaced

        _, file = self.newest(backups)
        self.cluster = self.cluster_of(TwistedkvProcess)
        (member,) = self.cluster.members
        places = ("--initial-advertise-peer-urls", member.peer_url, "--data-dir", str(member.directory / "data"))
        arguments = ("snapshot", "restore", file, "--name", member.name, "--initial-cluster", member.initial_cluster)
        ended = run(TWISTEDKVCTL, (*arguments, *places), os.environ, ROOT)
        self.assertEqual(ended.status, 0, ended.stderr)
        member.start()
        self.assertEqual(self.value_at(member, "k"), "after")

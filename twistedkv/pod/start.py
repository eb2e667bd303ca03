"""Reads the options of a pod, waits until its member may start, and replaces the process by that member."""

import argparse
import os
import signal
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn, assert_never

from twistedkv.app.data.urls import recorded_storage
from twistedkv.app.data.wal import has_wal
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.options import Config
from twistedkv.config.usage import MemberOptions
from twistedkv.files.private import ownership_advice
from twistedkv.pod.authority import FirstAuthority
from twistedkv.pod.decision import Bootstrap, EmptyPod, JoinCluster, KeepWaiting, decide
from twistedkv.pod.peers import PeerPods
from twistedkv.server.backup.store import BackupError
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL

if TYPE_CHECKING:  # This module is slow to import.
    from twistedkv.pod.restore import PodRestore


def run() -> NoReturn:
    """Run ``python -m twistedkv.pod OPTIONS -- OPTIONS OF THE MEMBER``."""
    # The first process of a container ignores signals without a handler.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, frame: sys.exit(128 + received))
    given = _parser().parse_args()
    try:
        options = _start_of(given).cluster_options()
    except (BackendError, BackupError, CertificateFileError, OSError) as error:
        sys.exit(f"twistedkv: {error}{ownership_advice(error)}")
    os.execvp("twistedkv", ["twistedkv", *options, *given.member_options])


class PodStartup:
    """Decides, for one start of a pod, when its member may start and in which cluster.

    Args:
        invitation: the file in which an invitation for this pod may appear; None if it cannot be invited.
        restore: None if the values ask for none.
    """

    def __init__(
        self,
        *,
        config: Config,
        invitation: Path | None,
        authority: FirstAuthority,
        peers: PeerPods,
        restore: PodRestore | None,
    ) -> None:
        self._config = config
        self._invitation = invitation
        self._authority = authority
        self._peers = peers
        self._restore = restore

    def cluster_options(self) -> list[str]:
        """Wait until the member may start, and return the options that say in which cluster."""
        while True:
            has_data = self._has_data()
            if self._invitation is not None and self._invitation.exists():
                fault = _fault_of(self._invitation)
                if not fault:
                    if not has_data:
                        self._authority.uninstall()
                    return [f"--join={self._invitation}"]
                if not has_data:  # The member would exit, and be restarted after ever longer pauses.
                    self._peers.pause(f"replace {self._invitation} with the output of `tkv member invite`: {fault}")
                    continue
            if has_data:
                if self._restore is not None:
                    self._restore.settle()
                return self._as_listed()
            self._peers.declare_empty()
            decision = self._begin()
            match decision:
                case Bootstrap():
                    return self._as_listed()
                case JoinCluster(members):
                    self._authority.install()
                    return [f"--initial-cluster={members}", "--initial-cluster-state=existing"]
                case KeepWaiting(reason):
                    self._peers.pause(reason)
                case _:
                    assert_never(decision)

    def _begin(self) -> Bootstrap | JoinCluster | KeepWaiting:
        """Ask the other pods, and restore this one if that is due."""
        config = self._config
        begins = self._authority.valid_from()
        if begins is not None and datetime.now(UTC) < begins:  # This pod would reject all certificates.
            return KeepWaiting(
                f"the CA is not valid until {begins:%Y-%m-%d %H:%M:%S} UTC; this machine's clock is behind that of the "
                "machine that created the CA"
            )
        answers = {} if config.standby else self._peers.ask(self._authority.peer_files())
        decision = decide(config.name, config.initial_cluster, config.initial_cluster_token, answers)
        if self._restore is None or not isinstance(decision, Bootstrap):
            return decision
        running = [pod for pod, answer in answers.items() if not isinstance(answer, EmptyPod)]
        if running:
            return KeepWaiting(f"a restore needs empty volumes, but there is data on {', '.join(running)}")
        try:
            reason = self._restore.attempt()
        except BackupError as error:
            reason = str(error)
        if reason:
            return KeepWaiting(reason)
        self._restore.finish()
        return decision

    def _as_listed(self) -> list[str]:
        if self._config.standby:
            return []
        self._authority.install()
        return [f"--initial-cluster={self._config.initial_cluster}"]

    def _has_data(self) -> bool:
        config = self._config
        if WAL.exists(config.wal_directory):
            return True
        while config.log_in_storage:
            try:
                return has_wal(config, WALDirectory(config.wal_directory, Disk(), None))
            except BackendError as error:
                self._peers.pause(str(error))
        # A member may have lost only its WAL. An interrupted restore looks the same, but a restore keeps other data.
        return self._restore is None and recorded_storage(config.data_dir) is not None


def _fault_of(invitation: Path) -> str:
    """Why a member cannot join with this file; empty if it can try."""
    try:
        return "" if InvitationToken.read(str(invitation)).invitation.is_member else "it has the invitation of a user"
    except ValueError as error:
        return str(error)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m twistedkv.pod", description="Starts a pod of the Helm chart.")
    parser.add_argument("--pod", help="name of this pod, for a restore")
    parser.add_argument("--release", required=True, help="name and namespace of the release")
    parser.add_argument("--members", help="all pods, as for --initial-cluster; not for a standby pair")
    parser.add_argument("--ca", type=Path, help="directory with the first CA")
    parser.add_argument("--invitation", type=Path, help="file in which an invitation may appear")
    parser.add_argument("--restore-id", help="make the restore with this ID, unless it was made")
    parser.add_argument("--restore-from", default="", help="directory or bucket with the backups")
    parser.add_argument("--restore-at", default="", help="point in time to restore")
    parser.add_argument("--restore-index", type=int, default=0, help="entry of the log to restore instead")
    parser.add_argument("--restore-series", default="", help="series to restore")
    parser.add_argument("--restore-bump-revision", type=int, help="increase of the revision")
    parser.add_argument("--restore-new-ca", choices=["true", "false"], help="accept another CA than the backup's")
    parser.add_argument("member_options", nargs="*", help="options of the member, after --")
    return parser


def _config_of(arguments: Sequence[str]) -> Config:
    options = MemberOptions()
    options.parseOptions(arguments)
    return options.config


def _start_of(given: argparse.Namespace) -> PodStartup:
    members = [f"--initial-cluster={given.members}"] if given.members else []
    config = _config_of([*members, *given.member_options])
    authority = FirstAuthority(config, given.ca)
    requested = [given.restore_id, given.restore_from, given.restore_at, given.restore_index, given.restore_series]
    values = repr([given.release, str(config.initial_cluster), *requested, given.restore_bump_revision])
    peers = PeerPods(config, values)
    restore = None
    if given.restore_id:
        from twistedkv.pod.restore import PodRestore, RestoreValues
        from twistedkv.pod.restorerecords import RestoreRecords
        from twistedkv.server.backup.archive import open_store

        restore_values = RestoreValues(
            id=given.restore_id,
            backup_dir=given.restore_from,
            at=given.restore_at,
            index=given.restore_index,
            series=given.restore_series,
            bump_revision=given.restore_bump_revision,
            accepts_new_ca=given.restore_new_ca == "true",
        )
        # The backups of another cluster may be read-only.
        records = RestoreRecords(
            open_store(config.backup_dir or restore_values.backup_dir), given.release, restore_values.id
        )
        restore = PodRestore(
            restore_values=restore_values,
            values=values,
            pod=given.pod,
            config=config,
            records=records,
            authority=authority,
            peers=peers,
        )
    return PodStartup(config=config, invitation=given.invitation, authority=authority, peers=peers, restore=restore)

"""Restores the pods from a backup, all to the same point in time, and only once.

The first pod chooses the restore point, each pod restores it, and no member starts before all have done so. Each pod
gets the CA and the revocations from the backup, so none needs an invitation. A standby pair has one database, which the
first pod restores. Each step can be repeated.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from threading import Thread
from typing import Final

from twistedkv.agent.errors import file_error
from twistedkv.app.data.stopped import DATA_ERRORS
from twistedkv.app.restore import BackupSource, RestoreRequest, restore
from twistedkv.app.restore.report import restore_lines, root_login_lines
from twistedkv.config.options import Config
from twistedkv.config.redaction import without_secrets
from twistedkv.files.private import replace_file
from twistedkv.keyspace.timeparse import parse_time
from twistedkv.pod.authority import FirstAuthority, created_s
from twistedkv.pod.peers import PeerPods, log
from twistedkv.pod.restorerecords import RestoreDecision, RestoreRecords
from twistedkv.server.backup.archive import BackupArchive, no_progress, open_store
from twistedkv.server.backup.location import BackupLocation
from twistedkv.server.backup.replay import rebuilt
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.storage.encryption.sources import keyring_of

# This file is in the data directory. It saves a member with data from reading the restore records.
_MARKER_NAME: Final = "restore-id"
_RECORDS_TIMEOUT_S: Final = 10.0  # A member with data does not wait longer for its backups.
_CA_ADVICE: Final = (
    "this backup has no CA, so certificates.caSecret has to name a Secret with the cluster's current one; if that is "
    "lost, set restore.newCA=true, and invite all clients again"
)


@dataclass(frozen=True, slots=True)
class RestoreValues:
    """The Helm chart's values below ``restore``."""

    id: str
    backup_dir: str
    at: str
    index: int  # The log index to restore; 0 for none.
    series: str
    bump_revision: int | None
    accepts_new_ca: bool  # Whether a new CA may be created if the backup has none.


class PodRestore:
    """One pod's part in a restore.

    Args:
        values: describes the request and the members; see :class:`PeerPods`.
    """

    def __init__(
        self,
        *,
        restore_values: RestoreValues,
        values: str,
        pod: str,
        config: Config,
        records: RestoreRecords,
        authority: FirstAuthority,
        peers: PeerPods,
    ) -> None:
        self._restore_values = restore_values
        self._values = values
        self._pod = pod
        self._config = config
        self._records = records
        self._authority = authority
        self._peers = peers
        self._marker = config.data_dir / _MARKER_NAME
        release, _, _ = pod.rpartition("-")
        self._first = f"{release}-0"
        self._restoring: Sequence[str] = [self._first] if config.standby else list(config.initial_cluster)

    def attempt(self) -> str:
        """Restore this pod, if that is due. Call it while no pod has data from an earlier cluster.

        Returns:
            The reason to wait; empty if the pod has its data.

        Raises:
            BackupError: the restore records cannot be used.
            SystemExit: the backup cannot be restored.
        """
        decision = self._records.decision()
        unfinished = self._records.unfinished(self._restoring)
        is_unused = len(unfinished) == len(self._restoring)
        if self._pod not in self._restoring:
            return f"{self._first} has to restore the database; see its log"
        if decision is not None and decision.values != self._values:
            decision = None  # If no pod has been restored with this decision, the values may still be corrected.
        if decision is None and is_unused:
            if self._pod != self._first:
                return f"{self._first} has to choose the point in time to restore; see its log"
            decision = self._choose()
            self._records.save_decision(decision)
        if decision is None or self._pod not in unfinished:
            return (
                f"no pod has data, and restore.id {self._restore_values.id} was used before; to restore again, "
                "choose another one, or remove it to begin without data"
            )
        self._restore(decision)
        return ""

    def finish(self) -> None:
        """Record that this pod was restored, and wait until all are.

        A member that started earlier would write backups of its own, among which the others might choose.
        """
        self._peers.declare_empty()  # The other pods still need this answer to begin.
        while True:
            try:
                if self._pod in self._restoring:
                    self._records.finish(self._pod)
                unfinished = self._records.unfinished(self._restoring)
            except BackupError as error:
                self._peers.pause(str(error))
                continue
            if not unfinished:
                break
            self._peers.pause(f"the restore has not ended on {', '.join(unfinished)}")
        self._save_marker()

    def settle(self) -> None:
        """Handle the restore request on a pod that starts with data.

        If the pod's restore is in progress, finish it. Otherwise make sure that the pod never runs this restore.
        """
        if self._marker.exists() and self._marker.read_text() == self._restore_values.id:
            return
        is_in_progress = self._ask_records()
        if is_in_progress is None:
            log(
                f"cannot record restore.id {self._restore_values.id} as used; remove that value, because this pod "
                "has data"
            )
        elif is_in_progress:
            self.finish()
        else:
            log(f"this pod has data, so nothing is restored, and restore.id {self._restore_values.id} counts as used")
            self._save_marker()

    def _ask_records(self) -> bool | None:
        """Whether the restore is in progress; if not, it is recorded as used. None if the store does not answer."""
        answers: list[bool] = []

        def ask() -> None:
            with suppress(BackupError):
                decision = self._records.decision()
                is_ours = decision is not None and decision.values == self._values
                is_in_progress = is_ours and bool(self._records.unfinished(self._restoring))
                if not is_in_progress:
                    self._records.finish(self._first if self._config.standby else self._pod)
                answers.append(is_in_progress)

        thread = Thread(target=ask, daemon=True)
        thread.start()
        thread.join(_RECORDS_TIMEOUT_S)
        return answers[0] if answers else None

    def _choose(self) -> RestoreDecision:
        """Replay the backups, which finds the exact restore point. An unusable backup does not use the ID up."""
        restore_values, config = self._restore_values, self._config
        self._peers.report(f"checking the backups in {restore_values.backup_dir}")
        try:
            at_ms = (
                int(parse_time(restore_values.at, datetime.now(UTC)).timestamp() * 1000) if restore_values.at else None
            )
            archive = BackupArchive(open_store(restore_values.backup_dir), keyring_of(config))
            target = RestoreTarget(time_ms=at_ms, last=restore_values.index or None)
            with rebuilt(archive, target, restore_values.series, config, no_progress) as found:
                moment = ["--series", found.restored.series, *found.restored.point.option.split()]
                time_ms = found.restored.point.time_ms
                return RestoreDecision(self._values, moment, time_ms, has_authority=bool(found.authority))
        except (BackupError, ValueError) as error:
            advice = "The chart has the values restore.at, restore.index, restore.series and encryption.secret."
            raise SystemExit(f"twistedkv: cannot restore {restore_values.backup_dir}: {error}\n{advice}") from error

    def _restore(self, decision: RestoreDecision) -> None:
        restore_values, config = self._restore_values, self._config
        self._peers.report(f"restoring {restore_values.backup_dir} with {' '.join(decision.moment)}")
        given_ca = self._given_ca(decision)
        self._authority.uninstall()
        settings: dict[str, object] = {
            "name": config.name,
            "data-dir": config.data_dir,
            "wal-dir": config.wal_dir,
            "storage": config.storage,
            "storage-password-command": config.storage_password_command,
            "encryption-key-file": config.encryption_key_file,
            "encryption-key-command": config.encryption_key_command,
            "log-in-storage": str(config.log_in_storage),
            "allow-plaintext": True,
            "initial-cluster": str(config.initial_cluster),
            "initial-advertise-peer-urls": ",".join(map(str, config.initial_advertise_peer_urls)),
            # Members from before this restore must not be taken for those after it.
            "initial-cluster-token": f"{config.initial_cluster_token}-{restore_values.id}",
        }
        options = {flag: str(value) for flag, value in settings.items() if value}
        _, series, option, number = decision.moment
        target = RestoreTarget(last=int(number)) if option == "--index" else RestoreTarget(revision=int(number))
        try:
            location, keyring = BackupLocation(open_store(restore_values.backup_dir)), keyring_of(config)
            source = BackupSource(
                name=restore_values.backup_dir,
                location=location,
                target=target,
                series=series,
                keyring=keyring,
                ca=given_ca,
            )
            # finish() makes sure that no member starts before all are restored.
            request = RestoreRequest(source, options, restore_values.bump_revision, has_none_started=True)
            result = restore(request)
        except (OSError, *DATA_ERRORS) as error:
            text = file_error(error) if isinstance(error, OSError) else str(error)
            print(f"Error: {without_secrets(text)}", file=sys.stderr)
            if given_ca is not None:
                log(_CA_ADVICE)
            raise SystemExit(1) from error
        print(*restore_lines(request, result), *root_login_lines(result), sep="\n", file=sys.stderr, flush=True)

    def _given_ca(self, decision: RestoreDecision) -> Path | None:
        """The directory with the cluster's CA, if the backup needs one. The restore checks that it is the current CA.

        Raises:
            SystemExit: clients would be shut out without anybody's consent, or a replaced CA could return.
        """
        if decision.has_authority or not self._config.makes_peer_certificates:
            return None
        directory = self._authority.directory
        if not self._restore_values.accepts_new_ca:
            if directory is None:
                raise SystemExit(f"twistedkv: {_CA_ADVICE}")
            return directory
        if directory is not None and not self._config.standby and created_s(directory) * 1000 < decision.time_ms:
            raise SystemExit(
                "twistedkv: restore.newCA is set, but the Secret's CA is older than the backup, so the cluster may "
                "have replaced it; put a new one into certificates.caSecret, or delete the chart's own Secret with the "
                "CA, and install again"
            )
        return None

    def _save_marker(self) -> None:
        replace_file(self._marker, self._restore_values.id.encode())

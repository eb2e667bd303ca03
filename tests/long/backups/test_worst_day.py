"""All machines of a cluster are destroyed, and the commands of docs/backup.md bring it back with its trust."""

import shlex
import shutil
import time
from datetime import UTC, datetime, timedelta

from tests.long.certificates.managedcase import certificates_in
from tests.support.security.encryption import NEW, OLD, write_keys
from tests.support.servers.cases.drill import DrillCase, Machine, documented
from tests.support.servers.faults.faketime import clock_variables
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.postgresql import Server
from tests.support.servers.launchers.processes import HANG_S
from tests.support.servers.launchers.s3 import BACKUP_URL, start_s3
from twistedkv.server.backup.archive import BackupArchive, open_store

MAX_LOSS_S = 15
KEYS = "--encryption-key-file=keys"
DOCUMENTED_STORAGE = "postgresql://kv@db.example/kv"
_DAY_S = 24 * 3600


class WorstDayTests(DrillCase):
    def setUp(self) -> None:
        super().setUp()
        start_s3(self)
        self.location = BACKUP_URL
        self.first = self.machines[0]
        self.acknowledged_s: list[float] = []  # of each value of the counter
        self.set_clock(0)
        self.member_variables = clock_variables(
            FAKETIME_TIMESTAMP_FILE=str(self.directory / "clock"),
            FAKETIME_CACHE_DURATION="1",
            NO_FAKE_STAT="1",  # Otherwise files would never get older.
        )

    def test_encrypted(self) -> None:
        """The bucket and the newest key are all that is left."""
        restore, start, invite = documented("Disaster recovery")
        verify = f"tkv snapshot verify {BACKUP_URL} {KEYS} --max-age=3h"
        self.found(start, KEYS)
        self.live(self.machines, is_encrypted=True)
        self.assertIn("The CA can be restored", self.shell(verify, self.first))
        said = self.shell(restore, self.first)
        self.assertEqual(self.printed(said, "twistedkv").split(), self.localized(start).replace("\\\n", "").split())
        self.serve(start, self.first)
        self.invite_others(invite, KEYS)
        self.check_all_is_back(said, self.machines)

    def test_without_encryption(self) -> None:
        """A copy of pki is needed as well. It is from after the new CA, but from before the last revocation."""
        restore, start, invite = documented("Disaster recovery")
        restore = restore.replace(KEYS, "--ca=pki")
        self.found(start.replace(KEYS, ""), "")
        self.live(self.machines, is_encrypted=False)
        self.assertIn("--ca", self.shell(f"tkv snapshot verify {BACKUP_URL}", self.first))
        shutil.copytree(self.directory / "first-ca", self.first.directory / "pki")
        self.assertIn("current CA", self.attempt(restore, self.first).stderr)
        shutil.copytree(self.directory / "second-ca", self.first.directory / "pki", dirs_exist_ok=True)
        said = self.shell(restore, self.first)
        self.serve(self.printed(said, "twistedkv"), self.first)
        self.invite_others(invite, "")
        self.check_all_is_back(said, self.machines)

    def test_standby_pair(self) -> None:
        """The database is lost, too. The process without files starts first, and still has the restored CA."""
        restore, start = documented("Restore a standby pair", "reference/backup.md")
        pair = [self.first, Machine("a", self.machines[1].address, self.machines[1].directory)]
        self.machines = pair

        def start_on(machine: Machine, database: Server, ready: str) -> None:
            command = start.replace(DOCUMENTED_STORAGE, shlex.quote(database.storage))
            self.serve(command.replace("10.0.0.1", machine.address), machine, ready)

        lost = self.new_database()
        start_on(pair[0], lost, "ready to serve")
        start_on(pair[1], lost, "standby")
        self.live(pair[:1], is_encrypted=True)
        lost.kill()

        database = self.new_database()
        said = self.shell(restore.replace(DOCUMENTED_STORAGE, shlex.quote(database.storage)), pair[0])
        start_on(pair[1], database, "ready to serve")
        self.shell(f"tkv --profile=shop --endpoints=https://{pair[1].address}:2379 get app/counter")
        start_on(pair[0], database, "standby")
        pair[1].kill()
        pair[0].wait_for("ready to serve")
        start_on(pair[1], database, "standby")
        self.check_all_is_back(said, pair)

    # --- the life of the first cluster ---------------------------------------------------------------

    def new_database(self) -> Server:
        database = Server()
        self.addCleanup(database.remove)
        return database

    def set_clock(self, ahead_s: int) -> None:
        (self.directory / "clock.new").write_text(f"{ahead_s:+}\n")
        (self.directory / "clock.new").rename(self.directory / "clock")

    def found(self, start: str, options: str) -> None:
        self.serve(start, self.first)
        for machine in self.machines[1:]:
            self.join(self.as_member(f"member invite {machine.name}"), machine, options)

    def join(self, invitation: str, machine: Machine, options: str) -> None:
        own = f"--address={machine.address} --backup-dir={BACKUP_URL} {options}"
        command = f"twistedkv --join {invitation.split()[-1]} {own}"
        try:
            self.serve(command, machine)
        except AssertionError:
            if "no reply" not in machine.log:
                raise
            self.serve(command, machine)  # on a busy machine; the same line finishes the join

    def live(self, active: list[Machine], *, is_encrypted: bool) -> None:
        """Go through revocations, a new key, a new CA and steps of the clock, and be destroyed."""
        self.add_users()
        self.login(self.shell("tkv --profile=root user invite late"), "late")
        self.shell("tkv --profile=root user grant-role late app")
        self.shell("tkv --profile=root certs revoke thief")
        shutil.copytree(self.first.pki, self.directory / "first-ca")
        if is_encrypted:
            self.change_key(active)
        self.replace_authority("root", "shop", "late")  # after the last snapshot
        shutil.copytree(self.first.pki, self.directory / "second-ca")
        self.shell("tkv --profile=late get app/counter")
        self.shell("tkv --profile=root certs revoke late")
        for ahead_s in (240, 0):
            self.set_clock(ahead_s)
            self.write_for(MAX_LOSS_S)
        self.destroyed_s = time.monotonic()
        self.destroy()

    def change_key(self, active: list[Machine]) -> None:
        backups = [each.log.count("wrote a backup") for each in active]
        for machine in self.machines:
            write_keys(machine.directory / "keys", NEW, OLD)
        for machine, before in zip(active, backups, strict=True):
            machine.wait_for("all data is encrypted with the key")
            until("a backup has the key", lambda m=machine, n=before: m.log.count("wrote a backup") > n, HANG_S)
        for machine in self.machines:
            write_keys(machine.directory / "keys", NEW)

    def write_for(self, duration_s: float) -> None:
        end_s = time.monotonic() + duration_s
        while time.monotonic() < end_s:
            self.shell(f"tkv --profile=shop put app/counter {len(self.acknowledged_s)}")
            self.acknowledged_s.append(time.monotonic())

    # --- the second cluster --------------------------------------------------------------------------

    def invite_others(self, invite: str, options: str) -> None:
        for machine in self.machines[1:]:
            invitation = self.shell(invite.replace("invite b", f"invite {machine.name}"), self.first)
            self.join(invitation, machine, options)

    def check_all_is_back(self, said: str, machines: list[Machine]) -> None:
        counter = int(self.shell("tkv --profile=shop get app/counter --print-value-only").split()[-1])
        first_lost_s = min(self.acknowledged_s[counter + 1 :], default=self.destroyed_s)
        self.assertLessEqual(self.destroyed_s - first_lost_s, MAX_LOSS_S)
        self.shell("tkv --profile=root member list")
        self.login(self.shell(self.printed(said, "tkv"), self.first), "again")
        self.shell("tkv --profile=again certs list")
        self.check_shut_out("thief")
        self.check_shut_out("late")
        self.assertEqual((self.is_peer(self.first.pki), self.is_peer(self.directory / "second-ca")), (True, False))
        archive = BackupArchive(open_store(BACKUP_URL), None)
        until("a second series has a backup", lambda: len({each.series for each in archive.backups()}) > 1, HANG_S)

        self.command_variables = self.member_variables
        for day in (300, 400):  # the first certificates have expired by the second day
            self.set_clock(day * _DAY_S)
            later = datetime.now(UTC) + timedelta(days=day + 100)
            for file in (each.pki / name for each in machines for name in ("server.crt", "peer.crt", "client.crt")):
                until(f"{file} is renewed", lambda f=file, t=later: certificates_in(f)[0].not_valid_after_utc > t)
            until("shop renews", lambda: self.attempt("tkv --profile=shop certs renew").returncode == 0, HANG_S)
            self.assertGreater(certificates_in(self.home / "shop" / "client.crt")[0].not_valid_after_utc, later)
            self.shell("tkv --profile=shop put app/key value")
            self.check_shut_out("late")

"""The machines of a simulated cluster, their options, and how they come to be members."""

import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.simulation.machines.machine import Machine
from tests.support.security.encryption import write_keys
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.app.pki.files.signing import date_of
from twistedkv.config.invitations import InvitationToken
from twistedkv.config.load import load_config
from twistedkv.config.memory import UNLIMITED
from twistedkv.config.options import Config
from twistedkv.config.urls import InitialCluster, parse_url
from twistedkv.raft.messages import HardState
from twistedkv.server.bootstrap.plan import (
    BootstrapError,
    BootstrapPlan,
    RunningCluster,
    check_not_started,
    new_cluster,
)
from twistedkv.state.cluster.members import MemberInfo

ELECTION_S = 0.5


class SimulatedCluster:
    """All machines that are or were members.

    Args:
        world: a :class:`~tests.simulation.world.World`.
        directory: for the members' files.

    Attributes:
        keys: the content of the file of encryption keys, which all members read; the current key first.
    """

    def __init__(self, world: Any, directory: Path) -> None:
        self.machines: dict[int, Machine] = {}  # by member ID
        self.keys: list[bytes] = []
        self.key_file = directory / "keys"
        self.cluster_id = 0
        self._world = world
        self._plan = world.plan
        self._directory = directory
        self._foundings: dict[int, BootstrapPlan] = {}  # of the first members
        self._invited: dict[str, Machine] = {}  # by peer URL, until they are members
        self._names = self._urls = 0
        self._free_urls: list[str] = []  # of removed members

    def found(self) -> None:
        """Create and start the first members."""
        plan, world = self._plan, self._world
        if plan.encryption:
            self.add_key()
        urls = {self.new_name(): self.new_url() for _ in range(plan.size)}
        initial = InitialCluster({name: (parse_url(url),) for name, url in urls.items()})
        for name, url in urls.items():
            founding = new_cluster(initial, name, "simulation")
            self.cluster_id = founding.cluster_id
            self._foundings[founding.member_id] = founding
            config = self._config(name, url)
            if plan.certificates:
                self._copy_authority(config.own_certificates_directory)
            self._start(config, founding.member_id)
            world.checks.persists(founding.entries, 0)
        if plan.has_plain_member:
            world.network.without_extensions.add(founding.member_id)

    def founding_of(self, machine: Machine) -> BootstrapPlan:
        """What a member without a log learns from its options, or from the other members."""
        self.add_machines()
        answering = [each.member for each in self.machines.values() if each.member is not None]
        known = [RunningCluster(self.cluster_id, each.cluster.membership.listed()) for each in answering]
        check_not_started(machine.member_id, known)
        if machine.member_id in self._foundings:
            return self._foundings[machine.member_id]
        members = self._world.truth.membership.members
        if machine.member_id not in members:
            raise BootstrapError("simulated: the cluster does not have this member")
        others = {each.id: each.peer_urls for each in members.values() if each.id != machine.member_id}
        return BootstrapPlan(machine.member_id, self.cluster_id, (), HardState(), others)

    def belonging(self) -> list[Machine]:
        """The machines of the current members."""
        return [self.machines[each.id] for each in self._world.truth.membership.listed() if each.id in self.machines]

    # --- new members ---------------------------------------------------------------------------------

    def new_name(self) -> str:
        """A name for a new member."""
        self._names += 1
        return f"m{self._names}"

    def new_url(self) -> str:
        """A peer URL for a new member, possibly one of a removed member."""
        if self._free_urls and self._world.random.random() < 0.5:
            return self._free_urls.pop()
        self._urls += 1
        return f"{'https' if self._plan.certificates else 'http'}://10.0.0.{self._urls}:2380"

    def free_url(self, url: str) -> None:
        """Allow a new member to use the URL of a removed one."""
        self._free_urls.append(url)

    @property
    def lacks_replicas(self) -> bool:
        """Whether the next learner is to be a replica."""
        return sum(each.config.replica for each in self.machines.values()) < self._plan.replicas

    def add_machines(self) -> None:
        """Give each member that was added a machine, and start it."""
        for info in self._world.truth.membership.listed():
            if info.id not in self.machines:
                self._add_machine(info)

    def start_invited(self, token: InvitationToken) -> None:
        """Start a machine that joins by itself."""
        url = self.new_url()
        options = {"join": token.text, "address": parse_url(url).host, "replica": _flag(self.lacks_replicas)}
        config = self._config(token.invitation.name, url, **options)
        machine = self._invited[url] = Machine(self._world, config, member_id=0)
        machine.start()

    @property
    def is_inviting(self) -> bool:
        """Whether an invited machine is not a member yet."""
        self.add_machines()
        return bool(self._invited)

    def stop_inviting(self) -> None:
        """Switch off the machines that still wait to be added, as they do while the cluster has another learner."""
        self.add_machines()
        for machine in self._invited.values():
            machine.retire()

    def everything(self) -> list[Machine]:
        """All machines, also those that are not members yet."""
        return [*self.machines.values(), *self._invited.values()]

    def _add_machine(self, info: MemberInfo) -> None:
        invited = self._invited.pop(info.peer_urls[0], None)
        if invited is not None:
            invited.member_id = info.id
            invited.retired = False  # its request was still on its way
            self.machines[info.id] = invited
        else:
            config = self._config(self.new_name(), info.peer_urls[0])
            self._start(replace(config, replica=info.is_learner and self.lacks_replicas), info.id)

    def _start(self, config: Config, member_id: int) -> None:
        machine = self.machines[member_id] = Machine(self._world, config, member_id)
        self._world.clock.callLater(self._world.random.random(), machine.start)

    def _copy_authority(self, directory: Path) -> None:
        """Give a member the cluster's CA by hand, as `tkv certs` does."""
        first = self._directory / "authority"
        authority = ensure_certificates(first, (), now=date_of(self._world.clock.wall_s())).ca
        directory.mkdir(0o700, parents=True)
        for file in (authority.certificate, authority.key):
            shutil.copy(file, directory)

    # --- options -------------------------------------------------------------------------------------

    def add_key(self) -> None:
        """Put a new encryption key before the others."""
        self.keys.insert(0, self._world.random.randbytes(32))
        write_keys(self.key_file, *self.keys)

    def _config(self, name: str, url: str, **more: str) -> Config:
        plan = self._plan
        options = {
            "name": name,
            "data-dir": str(self._directory / name),
            "listen-peer-urls": url,
            "initial-advertise-peer-urls": url,
            "listen-client-urls": url.replace("2380", "2379"),
            "advertise-client-urls": url.replace("2380", "2379"),
            "heartbeat-interval": "100",
            "election-timeout": str(int(ELECTION_S * 1000)),
            "snapshot-count": str(plan.snapshot_count),
            "experimental-snapshot-catchup-entries": str(plan.catch_up_entries),
            "value-cache-bytes": str(plan.value_cache_bytes),
            "max-learners": str(1 + plan.replicas),
            "pre-vote": _flag(plan.pre_vote),
            "experimental-corrupt-check-time": "2s" if plan.compares else "0",
            "experimental-initial-corrupt-check": _flag(plan.compares),
            "strict-reconfig-check": _flag(plan.strict),
            "bcrypt-cost": "4",
            "enable-ui": _flag(plan.certificates),
        }
        if plan.encryption:
            options["encryption-key-file"] = str(self.key_file)
        if plan.backups:
            options |= {"backup-dir": "/bucket", "backup-every": "8s", "backup-keep": "3"}
        return replace(load_config(options | more, {}), memory=UNLIMITED)  # A seed runs alike on every machine.


def _flag(is_on: bool) -> str:
    return "true" if is_on else "false"

"""The random parameters of a run, which are chosen before it starts."""

from dataclasses import dataclass, replace
from random import Random

from tests.simulation import ordeals
from tests.simulation.faults import KINDS
from tests.simulation.machines.network import PERFECT, Quality
from tests.simulation.slowness import SLOWNESS

ALL_FEATURES = {
    "sqlite": True,
    "encryption": True,
    "backups": True,
    "users": True,
    "certificates": True,
    "replicas": 1,
    "http": True,
    "quotas": True,
}
WRONG_CLOCKS = {
    "certificates": True,
    "reconfigures": True,
    "faults": ("clock jumps",),
    "fault_pause_s": 1.5,
    "quality": PERFECT,
    "ordeal": "",
}


@dataclass(frozen=True, slots=True)
class SimulationPlan:
    """Parameters of the cluster, the clients and the faults."""

    size: int
    chaos_s: float
    clients: int
    keys: int
    client_pause_s: float
    value_bytes: int
    snapshot_count: int
    catch_up_entries: int
    value_cache_bytes: int
    quality: Quality
    faults: tuple[str, ...]
    fault_pause_s: float
    deadly_votes: bool
    pre_vote: bool
    reconfigures: bool
    strict: bool
    compares: bool  # members compare their data with each other, at startup and regularly
    watchers: int
    owners: int
    v2_clients: int
    replicas: int  # the first members that are added are replicas
    ordeal: str  # a key of tests.simulation.ordeals.KINDS or of SLOWNESS; empty for none
    sqlite: bool  # the real database, with checksums; otherwise one in memory
    encryption: bool  # with changes of the key
    backups: bool
    users: bool
    certificates: bool  # with invitations, revocations and a new CA
    http: bool  # some of the clients use the HTTP API
    quotas: bool = False  # with tenants; the limits of users only apply together with users
    hosts: int = 1  # from which root's clients come; without users, each is a client that takes turns
    has_extensions: bool = True  # otherwise, members treat their leader like one of etcd
    has_firewalls: bool = False  # a partition closes connections and refuses new ones; otherwise it is silent
    has_low_limits: bool = True  # otherwise, Raft's windows and the slices of work have their real sizes
    is_unequal: bool = False  # during the chaos, links and disks differ, and some clients ask one member after another
    has_plain_member: bool = False  # one of the first members lacks the extensions, as etcd does

    @property
    def features(self) -> list[str]:
        """The names of the features that are switched on."""
        return [name for name in ALL_FEATURES if getattr(self, name)]

    @property
    def is_mixed(self) -> bool:
        """Whether some members lack the extensions, so that the features that need all members are off."""
        return self.has_plain_member or not self.has_extensions

    @classmethod
    def draw(cls, random: Random) -> SimulationPlan:
        """Choose random parameters."""
        bad = random.choice([0.0, 0.3, 1.0])
        plan = cls(
            size=random.choice([1, 3, 3, 3, 3, 3, 5, 5]),
            chaos_s=random.uniform(15, 25),
            clients=random.choice([2, 4]),
            keys=random.choice([1, 3, 5]),
            client_pause_s=random.choice([0.1, 0.3]),
            value_bytes=random.choice([0, 200, 3000]),
            snapshot_count=random.choice([10, 30, 100]),
            catch_up_entries=random.choice([2, 5, 20]),
            value_cache_bytes=random.choice([0, 1000, 1 << 20]),
            quality=Quality(
                delay_s=random.choice([0.0005, 0.002, 0.01]),
                slow=bad * random.choice([0.0, 0.01]),
                lost=bad * random.choice([0.0, 0.02, 0.1]),
                repeated=bad * random.choice([0.0, 0.05]),
                reordered=bad * random.choice([0.0, 0.05, 0.5]),
                snapshots_cut=random.choice([0.0, 0.3]),
                snapshots_damaged=random.choice([0.0, 0.3]),
            ),
            faults=tuple(kind for kind in KINDS if random.random() < 0.5),
            fault_pause_s=random.choice([0.7, 1.5, 4.0]),
            deadly_votes=random.random() < 0.3,
            pre_vote=random.random() < 0.7,
            reconfigures=random.random() < 0.6,
            strict=random.random() < 0.3,
            compares=random.random() < 0.3,
            watchers=random.choice([1, 3]),
            owners=random.choice([0, 1, 3]),
            v2_clients=random.choice([0, 0, 1, 2]),
            replicas=random.choice([0, 0, 0, 1, 2]),
            ordeal=random.choice(list(ordeals.KINDS)) if random.random() < 0.4 else "",
            sqlite=random.random() < 0.3,
            encryption=random.random() < 0.35,
            backups=random.random() < 0.4,
            users=random.random() < 0.4,
            certificates=random.random() < 0.25,
            http=random.random() < 0.5,
        )
        later = Random(plan.chaos_s)  # more throws of the same dice would change the runs that tests name
        return replace(
            plan,
            quotas=later.random() < 0.35,
            hosts=later.choice([1, 4]),
            has_extensions=later.random() < 0.75,
            has_firewalls=later.random() < 0.5,
            ordeal=plan.ordeal or (later.choice(list(SLOWNESS)) if later.random() < 0.15 else ""),
            is_unequal=later.random() < 0.4,
            has_plain_member=later.random() < 0.25,
        )

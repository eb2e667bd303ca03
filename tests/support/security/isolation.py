"""Whatever users ask for, they learn and change nothing outside the ranges of their permissions.

Two members have the same keys inside a user's ranges, and different ones outside. The user must not be able to tell
them apart.
"""

from random import Random

from google.protobuf.message import Message

from tests.support.comparison.operations import KEYS, OperationSource, prefix_end
from tests.support.members.services import ServingMember
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.kv_pb2 import KeyValue

_LEASES = (1, 2)
_REQUESTS = 30  # The number of requests that a user sends in each case.
_WATCHES = 4  # The number of watches that the user opens before those requests.


class Requests(OperationSource):
    """Requests that users without the root role may make."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self._weighted = (
            *((weight, make) for weight, make in self._weighted if weight > 3),
            (6, lambda: pb.PutRequest(key=self._key(), lease=random.choice(_LEASES), prev_kv=random.random() < 0.3)),
            (2, lambda: pb.LeaseGrantRequest(ID=random.choice(_LEASES), TTL=1000)),
            (3, lambda: pb.LeaseRevokeRequest(ID=random.choice(_LEASES))),
            (3, lambda: pb.LeaseTimeToLiveRequest(ID=random.choice(_LEASES), keys=random.random() < 0.7)),
            (1, pb.LeaseLeasesRequest),
        )
        self._defragment_odds = 0.0


class World:
    """A member with a user who has some permissions."""

    def __init__(self, permissions: list[Permission]) -> None:
        self.member = ServingMember()
        self.watched: list[list[bytes]] = []
        self.member.add_user("ann", *permissions)
        self.member.enable_auth()
        self._names = {method.request: name for name, method in self.member.methods.items() if name != "RangeStream"}

    def ask(self, request: Message, user: str) -> tuple[list[bytes], str]:
        """Make a request; the answers and the error."""
        call = self.member.call(self._names[type(request)], request, user)
        assert call.done, request
        return call.sent, str(call.error or "")

    def watch(self, key: bytes, range_end: bytes, revision: int) -> None:
        """Start to watch a range as ann; :attr:`watched` gets all that is sent."""
        call = self.member.call("Watch", user="ann")
        assert call.on_message is not None
        create = pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=revision, prev_kv=True)
        call.on_message(pb.WatchRequest(create_request=create).SerializeToString())
        self.watched.append(call.sent)

    @property
    def leases(self) -> dict[int, set[bytes]]:
        """The keys of each lease."""
        lessor = self.member.lessor
        return {each: set(lessor.keys(each)) if each in lessor else set() for each in _LEASES}

    def state(self, keys: list[bytes]) -> list[list[KeyValue]]:
        """What these keys are."""
        answers = (self.ask(pb.RangeRequest(key=key), "root")[0][0] for key in keys)
        return [list(pb.RangeResponse.FromString(answer).kvs) for answer in answers]


def covers(permission: Permission, key: bytes) -> bool:
    """Whether a permission is for a key."""
    if not permission.range_end:
        return key == permission.key
    return permission.key <= key and (permission.range_end == b"\0" or key < permission.range_end)


def run_case(seed: int) -> str:
    """Try one case. Returns what is wrong, or nothing."""
    random = Random(seed)
    permissions = []
    for _ in range(random.choice((1, 1, 2))):
        key = random.choice(KEYS)
        range_end = random.choice((b"", prefix_end(key), *KEYS[-5:]))
        if not range_end or key < range_end or range_end == b"\0":
            permissions.append(Permission(permType=random.randrange(3), key=key, range_end=range_end))
    worlds = [World(permissions) for _ in range(2)]
    try:
        return _compare(random, worlds, permissions)
    finally:
        for world in worlds:
            world.member.stop()


def _compare(random: Random, worlds: list[World], permissions: list[Permission]) -> str:
    readable, writable = (
        {key for key in KEYS for each in permissions if each.permType in kinds and covers(each, key)}
        for kinds in ((Permission.READ, Permission.READWRITE), (Permission.WRITE, Permission.READWRITE))
    )
    outside = [key for key in KEYS if key not in readable | writable]
    untouchable = [key for key in KEYS if key not in writable]
    for lease_id in _LEASES:
        for world in worlds:
            world.ask(pb.LeaseGrantRequest(ID=lease_id, TTL=1000), "root")
    for key in KEYS:
        # Whoever may write to a key learns whether it exists, but not its value.
        lease_id = random.choice((0, 0, *_LEASES)) if key not in outside else 0
        for world, value in zip(worlds, (b"x", b"x" if key in readable else b"y"), strict=True):
            world.ask(pb.PutRequest(key=key, value=value, lease=lease_id), "root")
        if key in outside and random.random() < 0.5:
            worlds[0].ask(pb.DeleteRangeRequest(key=key), "root")
            worlds[1].ask(pb.PutRequest(key=key, value=b"still here"), "root")
    if len(outside) > 1 and random.random() < 0.5:  # a lease with a key outside can only be seen by what is refused
        for world, key in zip(worlds, random.sample(outside, 2), strict=True):
            world.ask(pb.PutRequest(key=key, lease=random.choice(_LEASES[:1])), "root")
    before = [world.state(untouchable) for world in worlds]
    source = Requests(random)
    source.revision = worlds[0].member.store.revision
    for _ in range(_WATCHES):
        key = random.choice(KEYS)
        wanted = key, random.choice((b"", b"\0", prefix_end(key), *KEYS[-3:])), random.choice((0, 1, source.revision))
        for world in worlds:
            world.watch(*wanted)
    for _ in range(_REQUESTS):
        request = source.next().request
        leases = worlds[0].leases
        answers = [world.ask(request, "ann") for world in worlds]
        if answers[0] != answers[1]:
            return f"{permissions} let a user tell two stores apart by {request}: {answers}"
        if any(leases[each] - writable and keys - leases[each] for each, keys in worlds[0].leases.items()):
            return f"{permissions} let a user add keys to a lease of keys that it may not change by {request}"
        source.revision = worlds[0].member.store.revision
    for world in worlds:
        world.member.clock.advance(1)
    if worlds[0].watched != worlds[1].watched:
        return f"{permissions} let a user tell two stores apart by watching them"
    if [world.state(untouchable) for world in worlds] != before:
        return f"{permissions} let a user change other keys"
    return ""

"""Compares etcd and twistedkv by random users, roles, permissions and requests.

Each request is made by one of the users, anonymously, or with an invalid token. Responses are compared as in
:mod:`tests.support.comparison.differential`.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from google.protobuf.message import Message

from tests.support.clients.v3 import CallResult
from tests.support.comparison.differential import ServerSide, follow, readable
from tests.support.comparison.differential import equal as equal_answers
from tests.support.comparison.operations import KEYS, EntryPoint, OperationSource, Step, prefix_end
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.errors import Code
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission, UserAddOptions

ROOT = "root"
_REFUSALS = ("permission denied", "user name is empty", "invalid auth token", "user name not found")
_INTERNAL = "auth: "  # The texts of errors inside etcd begin with this.
_USERS = ("ann", "bob", "cat")
_ROLES = ("one", "two", "three")
_PASSWORDS = ("pw", "pw", "other")
_LEASES = (1, 2, 77)
_SETUP: tuple[Message, ...] = (
    pb.AuthUserAddRequest(name=ROOT, password="pw"),
    pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT),
    *(pb.AuthUserAddRequest(name=name, password="pw") for name in _USERS),
    *(pb.AuthRoleAddRequest(name=name) for name in _ROLES),
    *(
        pb.AuthUserGrantRoleRequest(user=user, role=role)
        for user, role in zip((*_USERS, "cat"), (*_ROLES, "one"), strict=True)
    ),
    *(
        pb.AuthRoleGrantPermissionRequest(name=role, perm=Permission(permType=kind, key=key, range_end=range_end))
        for role, kind, key, range_end in (
            ("one", Permission.READWRITE, b"a", b"b"),
            ("two", Permission.READ, b"\0", b"\0"),
            ("three", Permission.READWRITE, b"foo", b"\0"),
        )
    ),
    pb.AuthEnableRequest(),
)


class PermissionSource(OperationSource):
    """Requests that need permissions, and some that change them."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self._weighted = (
            *((weight, make) for weight, make in self._weighted),
            (3, lambda: pb.LeaseGrantRequest(ID=random.choice(_LEASES), TTL=10_000)),
            (2, lambda: pb.LeaseRevokeRequest(ID=random.choice(_LEASES))),
            (3, lambda: pb.LeaseTimeToLiveRequest(ID=random.choice(_LEASES), keys=random.random() < 0.6)),
            (1, pb.LeaseLeasesRequest),
            (6, self._leased_put),
            (6, self._question),
            (8, self._change),
            (1, lambda: pb.AuthEnableRequest() if random.random() < 0.7 else pb.AuthDisableRequest()),
        )
        self._defragment_odds = 0.0

    def _leased_put(self) -> pb.PutRequest:
        return pb.PutRequest(key=self._key(), lease=self._random.choice(_LEASES))

    def _user(self) -> str:
        return self._random.choice((*_USERS, *_USERS, ROOT, "dan", ""))

    def _role(self) -> str:
        return self._random.choice((*_ROLES, *_ROLES, ROOT, "four", ""))

    def _question(self) -> Message:
        return self._random.choice(
            (
                pb.AuthUserGetRequest(name=self._user()),
                pb.AuthRoleGetRequest(role=self._role()),
                pb.AuthUserListRequest(),
                pb.AuthRoleListRequest(),
                pb.AuthStatusRequest(),
            )
        )

    def _change(self) -> Message:
        random, user, role = self._random, self._user(), self._role()
        key = self._key()
        range_end = random.choice((b"", b"", b"\0", prefix_end(key), random.choice(KEYS)))
        permission = Permission(permType=random.choice((0, 1, 2)), key=key, range_end=range_end)
        password = random.choice(_PASSWORDS)
        return random.choice(
            (
                pb.AuthUserAddRequest(name=user, password=password),
                pb.AuthUserAddRequest(name=user, options=UserAddOptions(no_password=True)),
                pb.AuthUserDeleteRequest(name=user),
                pb.AuthUserChangePasswordRequest(name=user, password=password),
                pb.AuthUserGrantRoleRequest(user=user, role=role),
                pb.AuthUserGrantRoleRequest(user=user, role=role),
                pb.AuthUserRevokeRoleRequest(name=user, role=role),
                pb.AuthRoleAddRequest(name=role),
                pb.AuthRoleDeleteRequest(role=role),
                pb.AuthRoleGrantPermissionRequest(name=role, perm=permission),
                pb.AuthRoleGrantPermissionRequest(name=role, perm=permission),
                pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end),
            )
        )


class UsersSide(ServerSide):
    """A server with the tokens of its users."""

    def __init__(self, server: ServerProcess) -> None:
        super().__init__(server)
        self._tokens: dict[str, str] = {"nobody": "", "invalid": "abcdefgh.12"}

    def send(self, step: Step, user: str = "nobody") -> CallResult:
        """Send a request as a user."""
        self._doors[step.entry_point].token = (
            "" if isinstance(step.request, pb.AuthenticateRequest) else self._tokens.get(user, "")
        )
        reply = super().send(step)
        if isinstance(reply.message, pb.AuthenticateResponse) and isinstance(step.request, pb.AuthenticateRequest):
            self._tokens[step.request.name] = reply.message.token
            return CallResult(reply.code, "a token" if reply.message.token else "", None)
        return reply

    def ask(self, request: Message, user: str) -> str:
        """Send a request over gRPC as a user, and return the error message; empty if there was none."""
        return self.send(Step(EntryPoint.GRPC, request), user).text

    def log_in(self, name: str, password: str) -> None:
        """Get a token for a user."""
        self.send(Step(EntryPoint.GRPC, pb.AuthenticateRequest(name=name, password=password)), name)


@dataclass(frozen=True, slots=True)
class PermissionDifference:
    """A request with different responses."""

    seed: int
    number: int
    user: str
    step: Step
    expected: CallResult
    found: CallResult

    def __str__(self) -> str:
        return (
            f"seed {self.seed}, step {self.number}, as {self.user}: {self.step}\n"
            f"  expected {readable(self.expected)}\n  found    {readable(self.found)}"
        )


Same = Callable[[Step, CallResult, CallResult], bool]


def same_error(step: Step, expected: CallResult, found: CallResult) -> bool:
    """Whether both succeed, or both lack the same permission, or both fail for other reasons."""
    if isinstance(step.request, pb.AuthStatusRequest) or step.request == pb.TxnRequest():
        return True  # etcd 3.5 tells the status only to root; an empty transaction needs no user in etcd
    if _said(found) in _REFUSALS or _said(expected) in _REFUSALS:
        return _said(expected) == _said(found) or _is_stranger(expected, found)
    return bool(expected.text) == bool(found.text)


def equal(step: Step, expected: CallResult, found: CallResult) -> bool:
    """Whether two responses are equivalent for clients.

    The maintenance service of etcd 3.5 returns refusals without a status code; later versions return the usual one.
    """
    if isinstance(step.request, pb.AuthStatusRequest) or step.request == pb.TxnRequest():
        return same_error(step, expected, found)
    if (expected.code == Code.UNKNOWN and expected.text.startswith(_INTERNAL)) or _is_stranger(expected, found):
        return same_error(step, expected, found)
    if isinstance(expected.message, pb.LeaseTimeToLiveResponse) and isinstance(found.message, type(expected.message)):
        return sorted(expected.message.keys) == sorted(found.message.keys)  # etcd gives them in no order
    return equal_answers(step, expected, found)


def _is_stranger(expected: CallResult, found: CallResult) -> bool:
    """Whether both refuse the request, and ours because the user is unknown. We check the user before the request, etcd
    often afterwards."""
    return bool(expected.text) and found.text in ("etcdserver: user name is empty", "etcdserver: invalid auth token")


def _said(reply: CallResult) -> str:
    return reply.text.removeprefix(_INTERNAL).removeprefix("etcdserver: ")


def run(
    reference: UsersSide, subject: UsersSide, seed: int, steps: int, same: Same
) -> tuple[PermissionDifference | None, int]:
    """Send one sequence to two new servers.

    Args:
        same: whether two answers count as equal.

    Returns:
        The first difference, and how many requests were refused for want of a permission.
    """
    random = Random(seed)
    source = PermissionSource(random)
    logins = [
        (name, Step(EntryPoint.GRPC, pb.AuthenticateRequest(name=name, password="pw"))) for name in (ROOT, *_USERS)
    ]
    planned = [("nobody", Step(EntryPoint.GRPC, request)) for request in _SETUP] + logins
    refused = 0
    without_password: defaultdict[str, bool] = defaultdict(bool)
    for number in range(1, steps + 1):
        if planned:
            user, step = planned.pop(0)
        elif random.random() < 0.05:
            user = random.choice((ROOT, ROOT, *_USERS, "dan"))
            request = pb.AuthenticateRequest(name=user, password=random.choice(_PASSWORDS))
            step = Step(random.choice(list(EntryPoint)), request)
        else:
            step = source.next()
            of_root = "Auth" in step.request.DESCRIPTOR.name and random.random() < 0.8
            user = ROOT if of_root else random.choice((ROOT, *_USERS, *_USERS, *_USERS, "nobody", "invalid"))
        found = subject.send(step, user)
        is_ignored = isinstance(step.request, pb.AuthUserChangePasswordRequest) and without_password[step.request.name]
        if is_ignored and found.code == Code.FAILED_PRECONDITION:
            continue  # etcd reports success, and ignores the password; see docs/differences.md.
        expected = reference.send(step, user)
        if isinstance(step.request, pb.AuthUserAddRequest) and not expected.text:
            without_password[step.request.name] = step.request.options.no_password
        follow(source, step, expected)
        refused += expected.text == "etcdserver: permission denied"
        if not same(step, expected, found):
            return PermissionDifference(seed, number, user, step, expected, found), refused
    return None, refused

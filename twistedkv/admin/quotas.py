"""Reads and sets quotas and reports their use, for the command line and the console.

Each member counts requests and watches by itself, so all members are asked. The use of such a limit is that of the
member where it is highest, because that member is the first to refuse.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Final

from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.config.joining import is_replica
from twistedkv.errors import NO_QUOTAS, Code, KVError, RPCError
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb.methods import LIST_QUOTAS, MEMBER_LIST, SET_QUOTA
from twistedkv.pb.quotas_pb2 import ListQuotasRequest, ListQuotasResponse, Quota, SetQuotaRequest, SetQuotaResponse, Use
from twistedkv.pb.rpc_pb2 import MemberListRequest
from twistedkv.state.cluster.quotas import PREFIX_LIMITS, USER_LIMITS, key_of, limits_of

if TYPE_CHECKING:  # This module is slow to import.
    from twistedkv.client.transport.channel import Channel

# The share of a limit from which its use is high. The alert in contrib/alerts.yml has the same threshold.
HIGH: Final = 0.8
RATES: Final = ("writes", "reads")
PER_MEMBER: Final = (*RATES, "watches")

_TIMEOUT_S: Final = 3.0  # The timeout for the other members. A list is useful even without their answers.


class QuotaKind(Enum):
    """What a quota limits. The values are the fields of ``Quota.subject``."""

    PREFIX = "prefix"
    EVERY_USER = "every_user"
    USER = "user"


@dataclass(frozen=True, slots=True)
class QuotaUsage:
    """The use of one limit."""

    name: str  # A field of Quota, such as "size_bytes".
    used: float  # The current use; 0 for the default quota of users.
    limit: int | None
    is_default: bool = False  # Whether the limit comes from the default quota of users.
    only_warns: bool = False
    # The member with the highest use, if the limit applies per member and several members have answered.
    member: str = ""
    elsewhere: float = 0  # The sum of the other members' use, if the limit applies per member.

    @property
    def total(self) -> float:
        """The use in the whole cluster. A request counts only at the member that has received it from the client."""
        return self.used + self.elsewhere

    @property
    def share(self) -> float:
        """The use as a part of the limit, which it may exceed; 0 without a limit."""
        return 0.0 if self.limit is None else self.used / max(self.limit, 1)

    @property
    def percent(self) -> int:
        """The share, rounded down, so that 100 means that the limit is reached."""
        return 0 if self.limit is None else int(self.used * 100 // max(self.limit, 1))

    @property
    def is_over(self) -> bool:
        """Whether the use exceeds the limit. That can happen if the limit was set afterwards, or if it only warns."""
        return self.limit is not None and self.used > self.limit

    @property
    def is_high(self) -> bool:
        """Whether the use has reached :data:`HIGH`."""
        return self.share >= HIGH or self.is_over

    @property
    def label(self) -> str:
        """The name of the limit for people, such as "bytes" and "writes/s"."""
        return "bytes" if self.name == "size_bytes" else f"{self.name}/s" if self.name in RATES else self.name

    def amount_text(self, amount: float) -> str:
        """The use or the limit, for people."""
        if self.name == "size_bytes":
            return size_text(int(amount))
        return f"{amount:.1f}" if amount < 10 and amount != int(amount) else f"{amount:,.0f}"


@dataclass(frozen=True, slots=True)
class QuotaSubject:
    """A prefix, a user or the default of users, with its limits and its use."""

    kind: QuotaKind
    name: bytes  # The prefix or the user's name; empty for the default quota of users.
    # The use of everything that can be limited for this kind of subject, with or without a limit.
    usages: Sequence[QuotaUsage]
    has_quota: bool  # Whether the subject has a quota of its own.
    warn: bool  # Whether all its limits only count and log.
    is_exempt: bool = False  # Whether there are limits for this user that do not apply, because it has the role root.
    refused: int = 0  # The number of refused requests, summed over all members since each of them started.
    warned: int = 0

    @property
    def text(self) -> str:
        """The subject in one line, such as ``the prefix "a/"``."""
        if self.kind is QuotaKind.EVERY_USER:
            return "every user"
        return f"the {self.kind.value} {quoted_name(self.name)}"

    @property
    def limited(self) -> list[QuotaUsage]:
        """The subject's usage figures that have a limit."""
        return [usage for usage in self.usages if usage.limit is not None]


@dataclass(frozen=True, slots=True)
class QuotaReport:
    """The quotas and their use, as the members report them.

    Attributes:
        subjects: prefixes in the order of their keys, the default, and users by name, also those without limits.
        notes: sentences on where the limits do not hold.
        unanswered: why the use at some members is missing, by their names.
        members: the names of the members that have answered.
    """

    subjects: Sequence[QuotaSubject] = ()
    notes: Sequence[str] = ()
    unanswered: Mapping[str, str] = field(default_factory=dict)
    members: Sequence[str] = ()

    @property
    def has_limits(self) -> bool:
        return any(subject.limited for subject in self.subjects)

    @property
    def gaps(self) -> list[str]:
        """A sentence for each member in :attr:`unanswered`."""
        return [f"The use at {name} is not included: {why}." for name, why in self.unanswered.items()]


def quoted_name(name: bytes) -> str:
    """A prefix or a user's name in quotes, with escapes for what is not printable."""
    text = name.decode("utf-8", "backslashreplace")
    return '"' + "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text) + '"'


async def read_quotas(channel: Channel, *, ask_others: bool = True, timeout_s: float = _TIMEOUT_S) -> QuotaReport:
    """Ask all members for the quotas and their use.

    Args:
        ask_others: False asks only the channel's server.
        timeout_s: the timeout for the other members.

    Raises:
        KVError: no member has answered. The code is UNIMPLEMENTED if none of those that respond has quotas.
    """
    answers: dict[int, ListQuotasResponse] = {}
    try:
        first = await _list(channel)
        answers[first.header.member_id] = first
    except KVError as error:
        if error.code is not Code.UNIMPLEMENTED:
            raise
    others = await _ask_others(channel, answers, timeout_s) if ask_others else _Others()
    answers |= {member_id: answer for member_id, (_, answer) in others.answers.items()}
    by_name = {others.names.get(member_id, f"{member_id:x}"): answer for member_id, answer in answers.items()}
    return _report(by_name, others.errors)


async def read_quotas_at(channel: Channel, members: Mapping[str, Endpoint], timeout_s: float | None) -> QuotaReport:
    """Like :func:`read_quotas`, for a caller that knows where the members respond, by their names."""
    names = {endpoint: name for name, endpoint in members.items()}
    answers, errors = await ask_all(channel, names, _list, wait_for_ready=False, timeout_s=timeout_s)
    return _report({names[url]: answer for url, answer in answers}, {names[url]: error for url, error in errors})


def _report(answers: Mapping[str, ListQuotasResponse], errors: Mapping[str, KVError]) -> QuotaReport:
    if not answers:
        raise _refusal(errors)
    report = merge(answers)
    unanswered = {name: error.text for name, error in errors.items() if error.code is not Code.UNIMPLEMENTED}
    lacking = [name for name in errors if name not in unanswered]
    notes = list(report.notes)
    if lacking and report.has_limits and not notes:  # The members that have answered may not know it yet.
        notes.append(f"No limits hold at {', '.join(lacking)}: etcd has no quotas.")
    return QuotaReport(report.subjects, notes, unanswered, list(answers))


def _refusal(errors: Mapping[str, KVError]) -> KVError:
    """The error to raise when no member has answered. A member that has failed may be the only one with quotas."""
    for name, error in errors.items():
        if error.code is not Code.UNIMPLEMENTED:
            return RPCError(error.code, f"{name}: {error.text}")
    return RPCError(Code.UNIMPLEMENTED, NO_QUOTAS)


async def set_quota(channel: Channel, request: SetQuotaRequest) -> SetQuotaResponse:
    """Change a quota, at another member if the channel's server is etcd.

    Raises:
        KVError: see :func:`read_quotas`.
    """
    try:
        return await channel.unary(SET_QUOTA, request)
    except KVError as error:
        if error.code is not Code.UNIMPLEMENTED:
            raise
    others = await _ask_others(channel, {}, _TIMEOUT_S)
    if not others.answers:
        raise _refusal(others.errors)
    endpoint, _ = next(iter(others.answers.values()))
    async with channel.only(endpoint) as server:
        return await server.unary(SET_QUOTA, request)


def merge(answers: Mapping[str, ListQuotasResponse]) -> QuotaReport:
    """Combine the answers of members, by their names. The first one decides which quotas there are."""
    own = {key_of(row.quota): row.quota for row in next(iter(answers.values())).quotas}
    applied: dict[bytes, Quota] = {}  # The limits that apply to users, according to a member that knows their roles.
    uses: dict[bytes, dict[str, Use]] = defaultdict(dict)
    for member, answer in answers.items():
        for row in answer.quotas:
            uses[key_of(row.quota)][member] = row.use
        for user in answer.users:
            applied.setdefault(key_of(user.limits), user.limits)
            uses[key_of(user.limits)][member] = user.use
    default = own.get(key_of(Quota(every_user=True)))
    subjects = [
        _subject(own.get(key), applied.get(key), default, uses[key], names_member=len(answers) > 1)
        for key in sorted(own.keys() | applied.keys())
    ]
    return QuotaReport(subjects, list(dict.fromkeys(note for answer in answers.values() for note in answer.notes)))


def _subject(
    own: Quota | None, applied: Quota | None, default: Quota | None, uses: Mapping[str, Use], *, names_member: bool
) -> QuotaSubject:
    """Combine the quotas and the use of one subject. At least one of ``own`` and ``applied`` must be given."""
    expected = Quota()
    if default is not None and not (own is not None and own.HasField("prefix")):
        expected.MergeFrom(default)
    expected.MergeFrom(own or Quota())
    quota = applied or expected
    kind = QuotaKind(quota.WhichOneof("subject"))
    limits, own_limits = limits_of(quota), limits_of(own or Quota())

    def usages() -> Iterator[QuotaUsage]:
        first = next(iter(uses), "")
        for name in PREFIX_LIMITS if kind is QuotaKind.PREFIX else USER_LIMITS:
            amounts = {member: getattr(use, name) for member, use in uses.items()}
            member = max(amounts, key=amounts.__getitem__, default="") if name in PER_MEMBER else first
            used = amounts.get(member, 0)
            is_named = names_member and name in PER_MEMBER and used > 0
            is_default = name in limits and name not in own_limits
            # A limit only warns if the quota that it comes from does.
            source = (default if is_default else own) or quota
            elsewhere = sum(amounts.values()) - used if name in PER_MEMBER else 0
            yield QuotaUsage(
                name, used, limits.get(name), is_default, source.warn, member if is_named else "", elsewhere
            )

    found = list(usages())
    return QuotaSubject(
        kind,
        quota.prefix or quota.user.encode(),
        found,
        has_quota=own is not None,
        warn=bool(limits) and all(usage.only_warns for usage in found if usage.limit is not None),
        is_exempt=not limits and bool(limits_of(expected)),
        refused=sum(use.refused for use in uses.values()),
        warned=sum(use.warned for use in uses.values()),
    )


@dataclass(frozen=True, slots=True)
class _Others:
    """The results of the members that had not answered yet."""

    names: Mapping[int, str] = field(default_factory=dict)  # The names of all members, by ID.
    answers: Mapping[int, tuple[Endpoint, ListQuotasResponse]] = field(default_factory=dict)
    errors: Mapping[str, KVError] = field(default_factory=dict)  # The errors, by the member's name.


async def _list(server: Channel) -> ListQuotasResponse:
    return await server.unary(LIST_QUOTAS, ListQuotasRequest())


async def _ask_others(channel: Channel, answered: Mapping[int, object], timeout_s: float) -> _Others:
    listed = await channel.unary(MEMBER_LIST, MemberListRequest())  # This call needs no quorum.
    names = {member.ID: member.name or f"{member.ID:x}" for member in listed.members}
    urls = {
        member.ID: [Endpoint.parse(url) for url in member.clientURLs]
        for member in listed.members
        if member.ID not in answered and member.clientURLs and (not member.isLearner or is_replica(member.name, True))
    }
    # The user may reach the members at other addresses than those that they advertise.
    given = channel.endpoints if urls and len(channel.endpoints) > 1 else ()
    endpoints = {endpoint.text: endpoint for endpoint in (*given, *(url for member in urls.values() for url in member))}
    results, failures = await ask_all(channel, endpoints.values(), _list, wait_for_ready=False, timeout_s=timeout_s)
    answers = {
        answer.header.member_id: (endpoint, answer)
        for endpoint, answer in results
        # An address may lead to another cluster from here.
        if answer.header.cluster_id == listed.header.cluster_id and answer.header.member_id not in answered
    }
    reasons = {endpoint.text: error for endpoint, error in failures}
    another = RPCError(Code.UNAVAILABLE, "another member responds at its client URL")
    errors = {
        names[member_id]: next((reasons[url.text] for url in own if url.text in reasons), another)
        for member_id, own in urls.items()
        if member_id not in answers
    }
    return _Others(names, answers, errors)

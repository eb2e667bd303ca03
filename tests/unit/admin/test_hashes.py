"""How ``doctor`` compares the data of members."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.facts import Finding, MemberFacts, Severity
from twistedkv.admin.hashes import HashRound, check_hashes, compare_data
from twistedkv.client import methods
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import DATABASE_FAILS, PermissionDeniedError
from twistedkv.pb.rpc_pb2 import HashKVResponse, ResponseHeader, StatusResponse

NAMES = {0xA1: "m1", 0xA2: "m2", 0xA3: "m3"}


def status(revision: int, applied: int = 100) -> StatusResponse:
    return StatusResponse(header=ResponseHeader(revision=revision), raftAppliedIndex=applied)


def of(value: int, compacted: int = -1) -> HashKVResponse:
    """A hash at revision 7."""
    return HashKVResponse(hash=value, compact_revision=compacted, hash_revision=7)


class HashingServers:
    """A channel to servers with these hashes, by their host names."""

    def __init__(self, hashes):
        self.hashes, self.asked = hashes, set()

    def only(self, endpoint, wait_for_ready):
        async def unary(method, request, timeout_s=None):
            self.asked.add(endpoint.host)
            return self.hashes[endpoint.host] if method is methods.HASH_KV else status(7)

        return nullcontext(SimpleNamespace(unary=unary))


class CompareDataTests(SynchronousTestCase):
    """Which members are asked for a hash."""

    def test_skips_a_member_whose_database_fails_and_compares_the_others(self) -> None:
        """A member whose disk is full is not asked for its hash, because it would not answer."""
        statuses = {name: status(7) for name in NAMES.values()}
        statuses["m2"].errors.append(f"{DATABASE_FAILS}: the disk is full")
        members = [
            MemberFacts(name, member_id, endpoints=[Endpoint.parse(name)], status=statuses[name])
            for member_id, name in NAMES.items()
        ]
        channel: Any = HashingServers({"m1": of(1), "m3": of(2)})
        (finding,) = self.successResultOf(Deferred.fromCoroutine(compare_data(channel, members)))
        self.assertEqual(channel.asked, {"m1", "m3"})
        self.assertEqual(finding.level, Severity.PROBLEM)


class HashTests(SynchronousTestCase):
    """Three members, which have applied the same entries unless a test says something else."""

    def judged(
        self, hashes: list[HashKVResponse], after: list[StatusResponse] | None = None, denied: int = 0
    ) -> list[Finding]:
        after = after or [status(7)] * 3
        errors = {denied: PermissionDeniedError()} if denied else {}
        states = dict(zip(NAMES, after, strict=True))
        return list(
            check_hashes(
                HashRound(dict.fromkeys(NAMES, status(7)), dict(zip(NAMES, hashes, strict=False)), states, errors),
                NAMES,
            )
        )

    def test_equal(self) -> None:
        """Members with the same hash at one revision agree, even if one has applied more since then."""
        (finding,) = self.judged([of(1)] * 3, [status(7), status(9, 102), status(8, 101)])
        self.assertEqual((finding.level, finding.text), (Severity.OK, "3 members have the same data"))

    def test_one_differs(self) -> None:
        """A member that differs from the majority is named, with the command that replaces it."""
        (finding,) = self.judged([of(1), of(2), of(1)])
        self.assertEqual(finding.text, "the data of m2 differs from that of m1 and m3 at revision 7")
        self.assertEqual(finding.level, Severity.PROBLEM)
        self.assertIn("`tkv member replace a2`", finding.advice)

    def test_nobody_is_in_the_majority(self) -> None:
        """Without a majority, nobody can say which member to replace."""
        (finding,) = self.judged([of(1), of(2)])
        self.assertEqual(finding.level, Severity.PROBLEM)
        self.assertNotRegex(finding.advice, r"\b[am][12]\b")  # neither a member's ID nor its name

    def test_a_revision_is_missing(self) -> None:
        """A member that has refused the last write has the same hash as the others at its own revision."""
        (finding,) = self.judged([of(1)] * 3, [status(8), status(8), status(7)])
        self.assertEqual(finding.text, "the data of m3 differs from that of m1 and m2 at revision 8")

    def test_writes_during_the_comparison(self) -> None:
        """A member that does not report the revision of its hash may have hashed an earlier one than the others."""
        untold = HashKVResponse(hash=2, compact_revision=-1)
        (finding,) = self.judged([of(1), untold, of(1)], [status(8)] * 3)
        self.assertEqual(finding.level, Severity.WARNING)
        (finding,) = self.judged([of(1), untold, of(1)])
        self.assertEqual(finding.level, Severity.PROBLEM)

    def test_what_cannot_be_compared(self) -> None:
        """Hashes after different compactions cannot be compared, nor members that return none."""
        (finding,) = self.judged([of(1, 3), of(2, 5), of(1, 3)])
        self.assertEqual(finding.level, Severity.WARNING)
        denied, others = self.judged([of(1), of(1)], denied=0xA3)
        self.assertIn("cannot compare the data of m3: etcdserver: permission denied", denied.text)
        self.assertEqual(others.text, "2 members have the same data")

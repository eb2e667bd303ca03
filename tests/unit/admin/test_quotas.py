"""How the members' answers about quotas are merged, and what doctor makes of them."""

from dataclasses import replace
from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clientside.facts import member
from twistedkv.admin.checks import run_checks
from twistedkv.admin.facts import ClusterFacts, Severity
from twistedkv.admin.quotas import QuotaReport, merge
from twistedkv.pb.quotas_pb2 import ListQuotasResponse, Quota, QuotaUse, Use, UserUse


def shop(**use):
    """The answer of a member at which the user shop has limits of writes and leases."""
    quota = Quota(user="shop", writes=100, leases=10)
    return ListQuotasResponse(
        quotas=[QuotaUse(quota=quota, use=Use(**use))], users=[UserUse(limits=quota, use=Use(**use))]
    )


def prefixes(*used, limit=100):
    quotas = [
        QuotaUse(quota=Quota(prefix=b"p%d/" % at, keys=limit), use=Use(keys=keys)) for at, keys in enumerate(used)
    ]
    return ListQuotasResponse(quotas=quotas)


class MergeTests(SynchronousTestCase):
    def test_several_members(self):
        """A rate is that of the busiest member, leases count once, and refusals add up."""
        answers = {"m1": shop(writes=30, leases=4, refused=1), "m2": shop(writes=60, leases=4, refused=2)}
        (user,) = merge(answers).subjects
        self.assertEqual([(each.used, each.member) for each in user.limited], [(60, "m2"), (4, "")])
        self.assertEqual([each.total for each in user.limited], [90, 4])
        self.assertEqual(user.refused, 3)

    def test_default(self):
        """A user that no member has seen yet has the default's other limits, and each warns as its own quota does."""
        quotas = [Quota(every_user=True, writes=1, reads=2, warn=True), Quota(user="shop", writes=5)]
        root = UserUse(limits=Quota(user="root"))
        answer = ListQuotasResponse(quotas=[QuotaUse(quota=each) for each in quotas], users=[root])
        _, exempt, user = merge({"m1": answer}).subjects
        limits = [(each.name, each.limit, each.is_default, each.only_warns) for each in user.limited]
        self.assertEqual(limits, [("writes", 5, False, False), ("reads", 2, True, True)])
        self.assertEqual((exempt.is_exempt, user.is_exempt, user.warn), (True, False, False))


class DoctorTests(SynchronousTestCase):
    def found(self, report, error=""):
        """The findings that quotas add to those of two healthy members."""
        facts = ClusterFacts(datetime(2026, 1, 2, tzinfo=UTC), [member(1), member(2)])
        before = run_checks(facts)
        return [each for each in run_checks(replace(facts, quotas=report, quotas_error=error)) if each not in before]

    def levels(self, answer):
        return [each.level for each in self.found(merge({"m1": answer, "m2": answer}))]

    def test_mark(self):
        """The warning comes at 80 %. A limit of 0 that nothing exceeds is intended."""
        self.assertEqual(self.levels(prefixes(79)), [Severity.OK])
        self.assertEqual(self.levels(prefixes(79, 80)), [Severity.WARNING])
        self.assertEqual(self.levels(prefixes(0, limit=0)), [Severity.OK])
        self.assertEqual(self.levels(prefixes(1, limit=0)), [Severity.WARNING])
        self.assertEqual(self.levels(prefixes()), [])

    def test_many(self):
        """The fullest are named, and the others counted."""
        found = self.found(merge({"m1": prefixes(*range(80, 100))}))
        self.assertEqual(len(found), 11)
        self.assertIn("p19/", found[0].text)

    def test_what_was_not_seen(self):
        """Success is claimed only for the members that have answered."""
        report = replace(merge({"m1": shop()}), members=["m1"], unanswered={"m2": "refused"}, notes=["Not at m3."])
        note, gap, success = self.found(report)
        self.assertEqual((note.level, gap.level, success.level), (Severity.WARNING, Severity.WARNING, Severity.OK))
        self.assertEqual(("m2" in gap.text, success.text.endswith(" on m1")), (True, True))
        self.assertEqual([each.level for each in self.found(QuotaReport(), "timeout")], [Severity.WARNING])

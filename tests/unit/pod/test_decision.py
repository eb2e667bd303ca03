"""What a pod without data may do."""

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.types import CLUSTER
from twistedkv.config.urls import InitialCluster
from twistedkv.pod.decision import Answer, Bootstrap, EmptyPod, JoinCluster, KeepWaiting, UnknownPod, decide
from twistedkv.server.bootstrap.plan import RunningCluster, new_cluster
from twistedkv.state.cluster.members import MemberInfo

TOKEN = "kv.shop"
SILENT = UnknownPod("does not answer")


def url(number: int) -> str:
    return f"https://kv-{number}.kv:2380"


def pods(count: int) -> InitialCluster:
    return CLUSTER.parse(",".join(f"kv-{number}={url(number)}" for number in range(count)))


def running(count: int, *started: int) -> RunningCluster:
    """The answer of a member of a cluster that ``count`` pods have founded."""
    members = []
    for number in range(count):
        founding = new_cluster(pods(count), f"kv-{number}", TOKEN)
        client_urls = ("https://kv-client:2379",) if number in started else ()
        members.append(MemberInfo(founding.member_id, (url(number),), f"kv-{number}", client_urls=client_urls))
    return RunningCluster(founding.cluster_id, members)


def last_pod(*answers: Answer) -> Bootstrap | JoinCluster | KeepWaiting:
    """The decision of the pod that follows those with these answers."""
    by_name = {f"kv-{number}": answer for number, answer in enumerate(answers)}
    return decide(f"kv-{len(answers)}", pods(len(answers) + 1), TOKEN, by_name)


class DecideTests(SynchronousTestCase):
    def test_first_installation(self) -> None:
        """The pods found a cluster, in whichever order they see that all are empty."""
        self.assertEqual(last_pod(), Bootstrap())
        for answers in product([EmptyPod(), running(3)], repeat=2):
            self.assertEqual(last_pod(*answers), Bootstrap())
        self.assertEqual(last_pod(running(3, 0, 1), running(3, 0, 1)), Bootstrap())

    def test_waits_for_a_pod_that_does_not_answer(self) -> None:
        """A pod waits if another pod does not answer: that one may have data, even if the rest have or know of none."""
        for answers in product([EmptyPod(), running(5)], repeat=3):
            self.assertIsInstance(last_pod(*answers, SILENT), KeepWaiting)

    def test_lost_volume(self) -> None:
        """A member that any pod knows as started does not start again, even if another pod lags behind."""
        self.assertIsInstance(last_pod(running(3, 0, 1), running(3, 0, 1, 2)), KeepWaiting)
        self.assertIsInstance(last_pod(running(3, 0, 1, 2), EmptyPod()), KeepWaiting)

    def test_empty_majority(self) -> None:
        """Empty pods do not outvote a started member that has not learnt which of them had voted."""
        self.assertIsInstance(last_pod(running(3, 0), EmptyPod()), KeepWaiting)
        self.assertIsInstance(last_pod(running(5, 0), running(5, 0), EmptyPod(), EmptyPod()), KeepWaiting)

    def test_more_pods(self) -> None:
        """Two new pods are a majority of three, but found no cluster beside a single member."""
        self.assertIsInstance(last_pod(running(1), EmptyPod()), KeepWaiting)

    def test_added_member(self) -> None:
        """After `member add`, a pod joins the members that there are so far, even while other pods are down."""
        before = running(1, 0)
        after = before._replace(members=[*before.members, MemberInfo(7, (url(2),))])
        self.assertEqual(last_pod(after, SILENT), JoinCluster(f"kv-0={url(0)},kv-2={url(2)}"))

"""The gRPC health service."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services.health import health_methods
from twistedkv.errors import Code, KVError
from twistedkv.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListResponse


class HealthServiceTests(SynchronousTestCase):
    """Check, List and Watch."""

    def setUp(self) -> None:
        self.is_serving = True
        self.changes: list[Callable[[], None]] = []

    def observe(self, observer: Callable[[], None]) -> Callable[[], None]:
        self.changes.append(observer)
        return lambda: self.changes.remove(observer)

    def call(self, method: str, service: str) -> RecordedCall:
        """Make a call for one service name."""
        offered = health_methods(is_serving=lambda: self.is_serving, observe=self.observe)
        methods = {each.path.rpartition("/")[2]: each for each in offered}
        return RecordedCall(methods[method], HealthCheckRequest(service=service).SerializeToString()).run()

    def status(self, call: RecordedCall) -> int:
        """The only status that was sent."""
        (message,) = call.sent
        return HealthCheckResponse.FromString(message).status

    def test_the_server_as_a_whole_serves(self) -> None:
        """The empty name is SERVING."""
        call = self.call("Check", "")
        self.assertTrue(call.done)
        self.assertEqual(self.status(call), HealthCheckResponse.SERVING)

    def test_a_stuck_member_is_not_serving(self) -> None:
        """A stuck member is NOT_SERVING. A watch gets each change once, until its client leaves."""
        watch = self.call("Watch", "")
        for is_serving in (True, False, False, True, False):
            self.is_serving = is_serving
            for notify in self.changes:
                notify()
        serving, not_serving = HealthCheckResponse.SERVING, HealthCheckResponse.NOT_SERVING
        self.assertEqual(
            [HealthCheckResponse.FromString(each).status for each in watch.sent], [serving, not_serving] * 2
        )
        self.assertEqual(self.status(self.call("Check", "")), not_serving)
        watch.leave()
        self.assertEqual(self.changes, [])

    def test_other_names_are_not_known(self) -> None:
        """As in etcd, other names are unknown, even those of existing services."""
        call = self.call("Check", "etcdserverpb.KV")
        assert isinstance(call.error, KVError)
        self.assertEqual((call.error.code, str(call.error)), (Code.NOT_FOUND, "unknown service"))

    def test_the_list_has_the_server_as_a_whole(self) -> None:
        """As in etcd, the list only has the empty name."""
        answer = HealthListResponse.FromString(self.call("List", "").sent[0])
        self.assertEqual({name: each.status for name, each in answer.statuses.items()}, {"": 1})

    def test_a_watch_stays_open(self) -> None:
        """The status is sent at once, and the stream stays open; unknown names have their own status."""
        for service, expected in (("", HealthCheckResponse.SERVING), ("x", HealthCheckResponse.SERVICE_UNKNOWN)):
            call = self.call("Watch", service)
            self.assertEqual(self.status(call), expected)
            self.assertFalse(call.done)

"""The endpoints for health, version and metrics."""

from urllib.parse import parse_qs

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

import twistedkv
from tests.support.protocols.httpfakes import View
from twistedkv.api.http.endpoints import ClientEndpoints, MonitoringEndpoints
from twistedkv.errors import RequestTimeoutError
from twistedkv.protocols.http import CompleteResponse
from twistedkv.server.metrics.metrics import Metrics


class EndpointCase(SynchronousTestCase):
    """Endpoints of a member whose state is set by the test."""

    def setUp(self) -> None:
        self.view = View()
        self.metrics = Metrics()
        self.endpoints = ClientEndpoints(self.view, self.metrics.exposition, self.metrics)

    def get(self, target: str, method: str = "GET") -> CompleteResponse:
        """The response to one request."""
        path, _, query = target.partition("?")
        return self.successResultOf(self.endpoints.answer(method, path, parse_qs(query, keep_blank_values=True)))

    def assert_says(self, target: str, status: int, body: str) -> None:
        """Check status and body of a response."""
        answer = self.get(target)
        self.assertEqual((answer.status, answer.body.decode()), (status, body))


class HealthTests(EndpointCase):
    """``/health``."""

    def test_healthy(self) -> None:
        """The body is that of etcd 3.5, without a newline."""
        self.assert_says("/health", 200, '{"health":"true","reason":""}')
        self.assertEqual(self.metrics.health_successes, 1)

    def test_order_of_the_checks(self) -> None:
        """The first problem is reported: an alarm, then a missing leader, then a failed read."""
        self.view.linearizable = RequestTimeoutError()
        reason = "RANGE ERROR:etcdserver: request timed out"
        self.assert_says("/health", 503, f'{{"health":"false","reason":"{reason}"}}\n')
        self.view.has_leader = False
        self.assert_says("/health", 503, '{"health":"false","reason":"RAFT NO LEADER"}\n')
        self.view.raised = ["CORRUPT"]
        self.assert_says("/health", 503, '{"health":"false","reason":"ALARM CORRUPT"}\n')
        self.view.raised = ["LATER"]
        self.assert_says("/health", 503, '{"health":"false","reason":"ALARM UNKNOWN"}\n')
        self.assertEqual(self.metrics.health_failures, 4)

    def test_alarms_can_be_excluded(self) -> None:
        """Excluded alarms are ignored."""
        self.view.raised = ["NOSPACE"]
        self.assert_says("/health", 503, '{"health":"false","reason":"ALARM NOSPACE"}\n')
        self.assert_says("/health?exclude=NOSPACE", 200, '{"health":"true","reason":""}')
        self.view.raised = ["NOSPACE", "CORRUPT"]
        self.assert_says("/health?exclude=NOSPACE", 503, '{"health":"false","reason":"ALARM CORRUPT"}\n')
        self.assert_says("/health?exclude=NOSPACE&exclude=CORRUPT", 200, '{"health":"true","reason":""}')

    def test_serializable(self) -> None:
        """A serializable check reads only from this member."""
        self.view.has_leader = False
        self.view.linearizable = RequestTimeoutError()
        self.assert_says("/health?serializable=true", 200, '{"health":"true","reason":""}')
        self.view.serializable = RequestTimeoutError()
        self.assertEqual(self.get("/health?serializable=true").status, 503)

    def test_slow_read(self) -> None:
        """The response waits for the read."""
        self.view.linearizable = read = Deferred()
        answer = Deferred.fromCoroutine(self.endpoints.answer("GET", "/health", {}))
        self.assertNoResult(answer)
        read.callback(None)
        self.assertEqual(self.successResultOf(answer).status, 200)

    def test_only_get_is_allowed(self) -> None:
        """Other methods get status 405, and nothing is checked."""
        for path in ("/health", "/version", "/livez", "/readyz/non_learner"):
            answer = self.get(path, "POST")
            self.assertEqual((answer.status, answer.body), (405, b"Method Not Allowed\n"))
            self.assertIn((b"Allow", b"GET"), answer.fields.pairs)
        self.assertEqual(self.metrics.health_successes, 0)


class CheckTests(EndpointCase):
    """``/livez`` and ``/readyz``."""

    def test_verbose(self) -> None:
        """Passed checks are listed only with the parameter ``verbose``."""
        self.assert_says("/livez", 200, "ok\n")
        self.assert_says("/livez?verbose", 200, "[+]serializable_read ok\nok\n")
        names = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
        self.assert_says("/readyz?verbose", 200, "".join(f"[+]{name} ok\n" for name in names) + "ok\n")

    def test_failed_check(self) -> None:
        """A failed check is listed with its reason, and the status is 503."""
        self.view.linearizable = RequestTimeoutError()
        self.view.raised = ["CORRUPT"]
        self.view.is_learner = True
        answer = self.get("/readyz")
        self.assertEqual(answer.status, 503)
        self.assertEqual(
            answer.body.decode().splitlines(),
            [
                "[-]data_corruption failed: alarm activated: CORRUPT",
                "[+]serializable_read ok",
                "[-]linearizable_read failed: etcdserver: request timed out",
                "[-]non_learner failed: not a voter: the member is a learner",
                "",
            ],
        )
        self.assert_says("/livez", 200, "ok\n")

    def test_stalled_database(self) -> None:
        """A member whose database is stalled is alive, but not ready; the check can be excluded."""
        self.view.database_stalled_s = 75.2
        reason = "the database has accepted no changes for 75 s; the member's log says why"
        self.assertIn(f"[-]database failed: {reason}\n", self.get("/readyz").body.decode())
        self.assert_says("/readyz?exclude=database", 200, "ok\n")
        self.assert_says("/livez", 200, "ok\n")

    def test_no_commits(self) -> None:
        """While no write can succeed, a member is alive, but neither healthy nor ready; the check can be excluded."""
        self.view.lacks_commits = True
        self.assertIn(b"NO COMMITS:too few members", self.get("/health").body)
        self.assertIn(b"[-]commits failed: too few members", self.get("/readyz").body)
        self.assert_says("/readyz?exclude=commits", 200, "ok\n")
        self.assert_says("/livez", 200, "ok\n")

    def test_stopping(self) -> None:
        """A member that stops is alive and serves, but a load balancer must not send it new clients."""
        self.view.is_stopping = lambda: True
        self.assertIn(b"[-]shutdown failed", self.get("/readyz").body)
        paths = ("/readyz", "/readyz?exclude=commits", "/livez", "/health")
        self.assertEqual([self.get(path).status for path in paths], [503, 503, 200, 200])

    def test_selected_checks(self) -> None:
        """Checks can be excluded by a parameter, or requested one by one."""
        self.view.raised = ["CORRUPT"]
        self.assert_says("/readyz?exclude=data_corruption", 200, "ok\n")
        self.assert_says("/readyz/linearizable_read", 200, "ok\n")
        self.assert_says("/readyz/data_corruption", 503, "[-]data_corruption failed: alarm activated: CORRUPT\n\n")

    def test_checks_are_counted(self) -> None:
        """The metrics have the count and the last result of each check."""
        self.get("/livez")
        self.view.serializable = RequestTimeoutError()
        self.get("/livez")
        text = self.get("/metrics").body.decode()
        self.assertIn('etcd_server_healthcheck{name="serializable_read",type="livez"} 0\n', text)
        for status in ("success", "error"):
            labels = f'name="serializable_read",status="{status}",type="livez"'
            self.assertIn(f"etcd_server_healthchecks_total{{{labels}}} 1\n", text)


class OtherTests(EndpointCase):
    """``/version``, ``/metrics`` and unknown paths."""

    def test_version(self) -> None:
        """The response has the versions of etcd, of the cluster once it is known, and of twistedkv."""
        ours = f'"twistedkv":"{twistedkv.__version__}"}}'
        self.assert_says("/version", 200, '{"etcdserver":"3.5.1","etcdcluster":"3.5.0","storage":"3.5.0",' + ours)
        self.view.cluster_version = ""
        self.assert_says(
            "/version", 200, '{"etcdserver":"3.5.1","etcdcluster":"not_decided","storage":"unknown",' + ours
        )

    def test_metrics(self) -> None:
        """Metrics are served as Prometheus text for every method, as in etcd."""
        for method in ("GET", "POST"):
            answer = self.get("/metrics", method)
            self.assertIn(b"# TYPE etcd_server_health_success counter\n", answer.body)
            self.assertIn((b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8"), answer.fields.pairs)

    def test_unknown_paths_are_not_found(self) -> None:
        """Unknown paths get status 404, even if they resemble known ones."""
        for path in ("/", "/nope", "/health/", "/livez/", "/livez/non_learner", "/readyz/x", "/version/x", "*"):
            self.assert_says(path, 404, "404 page not found\n")

    def test_monitoring_port(self) -> None:
        """The port for monitoring has all endpoints except ``/version``, as in etcd."""
        self.endpoints = MonitoringEndpoints(self.view, self.metrics.exposition, self.metrics)
        self.assert_says("/version", 404, "404 page not found\n")
        self.assertEqual(
            {path: self.get(path).status for path in ("/health", "/livez", "/readyz", "/metrics")},
            {
                "/health": 200,
                "/livez": 200,
                "/readyz": 200,
                "/metrics": 200,
            },
        )

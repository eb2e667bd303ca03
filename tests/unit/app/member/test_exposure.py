"""What a member reports about ports that need no certificate."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.logs import logged_warnings
from twistedkv.app.member.exposure import PortExposure
from twistedkv.config.load import load_config

_OWN = {"cert-file": "s.crt", "key-file": "s.key"}
_OWN_PEER = {"peer-cert-file": "p.crt", "peer-key-file": "p.key"}
_LOCAL = {"listen-client-urls": "http://127.0.0.1:1", "listen-peer-urls": "http://127.0.0.1:2"}


class Users:
    """The part of the store of users that is observed."""

    def __init__(self, enabled):
        self.enabled, self.on_changed = enabled, []

    def change(self, enabled):
        self.enabled = enabled
        for observer in self.on_changed:
            observer()


class ExposureTests(SynchronousTestCase):
    def start(self, options, enabled=False):
        """Returns the exposed ports, according to the metric."""
        self.users, self.warnings = Users(enabled), logged_warnings(self)
        exposure = PortExposure(load_config(_LOCAL | options, {}), self.users)
        exposure.start()
        metric, self.v2_metric = exposure.collect()
        return [sample.labels["port"] for sample in metric.samples if sample.value]

    def test_ports(self):
        """A port is exposed if other machines can reach it, and it has no TLS or no CA. The warning names it."""
        clients, peers = {"listen-client-urls": "https://10.0.0.1:7"}, {"listen-peer-urls": "https://10.0.0.1:7"}
        for options, expected in (
            ({}, []),
            (_OWN | {"listen-client-urls": "https://127.0.0.1:7"}, []),
            (_OWN | clients | {"trusted-ca-file": "ca.crt"}, []),
            (_OWN | clients, ["client"]),
            (_OWN | {"trusted-ca-file": "ca.crt", "listen-client-urls": "http://10.0.0.1:7"}, ["client"]),
            ({"listen-client-http-urls": "http://10.0.0.1:7"}, ["client"]),
            (_OWN_PEER | peers | {"peer-trusted-ca-file": "ca.crt"}, []),
            (_OWN_PEER | peers, ["peer"]),
        ):
            self.assertEqual(self.start(options), expected, options)
            self.assertEqual(["10.0.0.1:7" in text for text in self.warnings], [True] * len(expected), options)

    def test_users(self):
        """With users there is no warning, until authentication is disabled. Other changes do not repeat it."""
        self.start({"listen-client-urls": "http://10.0.0.1:7"}, enabled=True)
        counts = []
        for enabled in (True, False, False, True, False):
            self.users.change(enabled)
            counts.append(len(self.warnings))
        self.assertEqual(counts, [0, 1, 1, 1, 2])

    def test_v2(self):
        """Users protect the v2 API, except with --enable-v2=true."""
        for value, warnings, requires_root in (("", 0, 1), ("false", 0, 0), ("true", 1, 0)):
            self.start({"listen-client-urls": "http://10.0.0.1:7", "enable-v2": value}, enabled=True)
            self.assertEqual(["--enable-v2" in text for text in self.warnings], [True] * warnings, value)
            self.assertEqual(self.v2_metric.samples[0].value, requires_root, value)

"""A member that is started with other peer URLs than the cluster has for it."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.members.wires import WiredCase
from tests.support.security.pki import ensure_certificates
from twistedkv.protocols.peer.streams import MAX_REDIAL_S
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.membership.address import DIAL_WAIT_S, PeerAddress
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.tasks.background import BackgroundTasks

OLD, NEW, LOOPBACK = "http://192.0.2.1:2380", "http://192.0.2.9:2380", "http://127.0.0.1:2380"


class AddressTests(WiredCase):
    def restart(self, advertised: str, *, is_dialled: bool = False, **options: str) -> Deferred[Any]:
        """Start member 1 again. Returns the end of its start."""
        station = self.stations[1]
        self.stop(station)
        options = {"listen_peer_urls": advertised, "initial_advertise_peer_urls": advertised, **options}
        station.options |= {name.replace("_", "-"): text for name, text in options.items()}
        member = self.start(station)
        address = PeerAddress(member, Reconfiguration(member, self.clock.seconds), lambda: is_dialled)

        async def start() -> None:
            await BackgroundTasks(member).become_ready()
            await address.settle()

        started = Deferred.fromCoroutine(start())
        self.run_for(DIAL_WAIT_S + 4)
        return started

    def assert_recorded(self, url: str) -> None:
        for each in self.running():
            self.assertEqual(each.member.cluster.membership.members[1].peer_urls, (url,))

    def test_empty_single_member_waits_for_former_peers(self) -> None:
        """Without a leader, they only connect once a second. A member with data does not wait."""
        (station,) = self.cluster(1, listen_peer_urls=OLD, initial_advertise_peer_urls=OLD)
        self.leader()
        address = PeerAddress(station.member, Reconfiguration(station.member, self.clock.seconds), lambda: False)
        waiting = Deferred.fromCoroutine(address.wait_for_former_peers())
        self.run_for(MAX_REDIAL_S)
        self.assertNoResult(waiting)
        self.until(lambda: waiting.called)
        self.done(station.put(b"k", b"v"))
        self.successResultOf(address.wait_for_former_peers())

    def test_moved(self) -> None:
        """If nobody reaches it, it tells the others, even if they have no quorum without it."""
        self.cluster(2)
        self.successResultOf(self.restart(NEW))
        self.assert_recorded(NEW)

    def test_harmless_difference(self) -> None:
        """The recorded URL stays if the member listens there, or if the others reach it there, as through a proxy."""
        self.cluster(3)
        self.successResultOf(self.restart(NEW, listen_peer_urls=OLD))
        self.successResultOf(self.restart(LOOPBACK, is_dialled=True))
        self.successResultOf(self.restart(NEW, is_dialled=True))
        self.assert_recorded(OLD)

    def test_new_address(self) -> None:
        """A new --address is recorded although the old one works. One that it has had before changes nothing."""
        self.cluster(3)
        self.successResultOf(self.restart(OLD))
        options = {"address": "192.0.2.9", "advertise_client_urls": "https://192.0.2.9:2379"}
        self.successResultOf(self.restart(NEW, is_dialled=True, **options))
        self.assert_recorded(NEW)
        Deferred.fromCoroutine(Reconfiguration(self.leader().member, self.clock.seconds).update(1, [OLD]))
        self.run_for(1.0)
        self.successResultOf(self.restart(NEW, is_dialled=True, **options))
        self.assert_recorded(OLD)

    def test_unusable(self) -> None:
        """Loopback, another member's URL, and a host that the certificate lacks are refused with the command."""
        self.cluster(3)
        pair = ensure_certificates(self.directory / "pki").peer
        files = {"peer_cert_file": str(pair.certificate), "peer_key_file": str(pair.key)}
        for url in (LOOPBACK, "http://192.0.2.2:2380", NEW.replace("http", "https")):
            error = self.failureResultOf(self.restart(url, **files), BootstrapError).value
            self.assertIn(f"tkv member update 1 --peer-urls={url}", str(error))
        self.assert_recorded(OLD)

    def test_alone(self) -> None:
        """A single member always starts, and records any address but loopback."""
        self.cluster(1)
        self.successResultOf(self.restart(LOOPBACK))
        self.assert_recorded(OLD)
        self.successResultOf(self.restart(NEW))
        self.assert_recorded(NEW)

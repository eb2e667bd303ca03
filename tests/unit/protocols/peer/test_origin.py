"""The addresses from which a peer may connect with its certificate."""

from collections.abc import Sequence
from typing import Any

from twisted.internet import reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import inlineCallbacks
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase, TestCase

from tests.support.discovery.localhost import resolve_localhost
from tests.support.security.certificates import certificate
from twistedkv.protocols.peer.origin import belongs_to_name, check_origin


class AddressTests(SynchronousTestCase):
    def test_without_dns(self) -> None:
        """Certificates with only addresses, or without names and addresses, need no DNS."""
        for names, address, allowed in (
            ((), "10.0.0.1", True),
            (("10.0.0.1",), "10.0.0.1", True),
            (("10.0.0.1",), "::ffff:10.0.0.1", True),
            (("10.0.0.1", "fd00::1"), "fd00::1", True),
            (("10.0.0.1", "db.example"), "10.0.0.1", True),
            (("10.0.0.1",), "10.0.0.2", False),
        ):
            found = self.successResultOf(check_origin(certificate(*names), address, Clock()))
            self.assertIs(found, allowed, (names, address))


class NameTests(TestCase):
    @inlineCallbacks
    def test_a_thread_asks_dns(self) -> Any:
        """DNS is asked in a thread, only if there are names and no address matches."""
        asked: list[tuple[str, Sequence[str]]] = []

        def belongs_to(address: str, names: Sequence[str]) -> bool:
            asked.append((address, names))
            return address.endswith("1")

        made = certificate("10.0.0.9", "db.example")
        for address, allowed in (("10.0.0.9", True), ("10.0.0.1", True), ("10.0.0.2", False)):
            found = yield check_origin(made, address, reactor, belongs_to)
            self.assertIs(found, allowed, address)
        self.assertEqual(asked, [("10.0.0.1", ["db.example"]), ("10.0.0.2", ["db.example"])])

    def test_names_of_this_machine(self) -> None:
        """A name matches by its addresses; an unknown or invalid name has none."""
        resolve_localhost(self)
        self.assertTrue(belongs_to_name("127.0.0.1", ["no.such.name.invalid", "localhost"]))
        for name in ("no.such.name.invalid", "*.invalid", "x" * 300):
            self.assertFalse(belongs_to_name("127.0.0.1", [name]), name)

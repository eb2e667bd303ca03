"""Long random sequences of watches, leases, locks and elections. The comparison itself is tested with falsified
streams."""

from collections.abc import Callable

from google.protobuf.message import Message

from tests.long import scaled
from tests.support.comparison.sequencecase import SequenceCase
from tests.support.comparison.sequences import Run
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess
from twistedkv.pb import rpc_pb2 as pb


class LongSequenceTests(SequenceCase):
    def test_etcd_3_5(self) -> None:
        """All responses and events of long random sequences equal those of etcd 3.5."""
        self.compare(EtcdProcess, range(2, 2 + scaled(3)), steps=800)

    def test_responses_equal_those_of_etcd_3_7(self) -> None:
        """All responses and events of long random sequences equal those of etcd 3.7."""
        self.compare(Etcd37Process, range(2, 2 + scaled(3)), steps=800)


class SelfCheckTests(SequenceCase):
    """Tests of the comparison itself."""

    def test_etcd_equals_itself(self) -> None:
        """Two servers of etcd show no difference, so reported differences are not caused by the test."""
        run = Run(*map(self.connect, self.start(EtcdProcess, EtcdProcess)), 4)
        self.assertIsNone(run.run(300))

    def test_a_falsified_stream_is_found(self) -> None:
        """One wrong field in one message is reported, whatever the message."""
        for number, (name, change) in enumerate(_FALSIFICATIONS.items()):
            servers = self.start(EtcdProcess, EtcdProcess, plaintext=True)
            liar = Liar(change)
            run = Run(self.connect(servers[0]), self.connect(servers[1], liar), 200 + number)
            parting = run.run(400)
            self.assertTrue(liar.lied, f"the sequence never gave an occasion for {name}")
            self.assertIsNotNone(parting, f"{name} went unnoticed")
            for server in servers:
                server.kill9()  # etcd would wait seven seconds for its streams


class Liar:
    """Changes the first message that it can."""

    def __init__(self, change: Callable[[Message], bool]) -> None:
        self._change = change
        self.lied = False

    def __call__(self, message: Message) -> None:
        self.lied = self.lied or self._change(message)


def _change_value(message: Message) -> bool:
    if isinstance(message, pb.WatchResponse) and message.events:
        message.events[0].kv.version += 1
        return True
    return False


def _lose_previous(message: Message) -> bool:
    for event in message.events if isinstance(message, pb.WatchResponse) else ():
        if event.HasField("prev_kv"):
            event.ClearField("prev_kv")
            return True
    return False


def _repeat(message: Message) -> bool:
    if isinstance(message, pb.WatchResponse) and message.events:
        message.events.append(message.events[0])
        return True
    return False


def _bump_compacted(message: Message) -> bool:
    if isinstance(message, pb.WatchResponse) and message.compact_revision:
        message.compact_revision += 1
        return True
    return False


def _reword(message: Message) -> bool:
    if isinstance(message, pb.WatchResponse) and message.cancel_reason:
        message.cancel_reason += "."
        return True
    return False


def _shorten(message: Message) -> bool:
    if isinstance(message, pb.LeaseKeepAliveResponse) and message.TTL:
        message.TTL -= 1
        return True
    return False


_FALSIFICATIONS: dict[str, Callable[[Message], bool]] = {
    "another version in an event": _change_value,
    "a lost previous pair": _lose_previous,
    "a repeated event": _repeat,
    "another compact revision": _bump_compacted,
    "another cancel reason": _reword,
    "a shorter lease": _shorten,
}

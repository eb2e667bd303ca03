"""Runs the commands that show a plan and ask, with a member in memory."""

import io
import json
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.support.clientside.memorycommands import MemoryCommandCase
from twistedkv.cli.failures import CommandError
from twistedkv.cli.keyspace import transfer
from twistedkv.pb.methods import LEASE_GRANT, LEASE_REVOKE, RANGE
from twistedkv.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest, RangeRequest


class Terminal(io.BytesIO):
    """Standard input of a user who types ``answer`` after something has happened."""

    def __init__(self, answer: bytes, meanwhile: Callable[[], object] = lambda: None) -> None:
        super().__init__(answer)
        self._meanwhile = meanwhile

    def isatty(self) -> bool:
        return True

    def read1(self, size: int | None = -1) -> bytes:
        self._meanwhile()
        return super().read1(size)


class ChangeCase(MemoryCommandCase):
    def data(self) -> dict[str, tuple[str, int]]:
        """The value and the lease of each key."""
        response = self.call(RANGE, RangeRequest(key=b"\0", range_end=b"\0"))
        return {pair.key.decode(): (pair.value.decode(), pair.lease) for pair in response.kvs}

    def grant(self, lease: int) -> None:
        self.call(LEASE_GRANT, LeaseGrantRequest(ID=lease, TTL=100))

    def revoke(self, lease: int) -> None:
        self.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lease))

    def refusal(self, *arguments: str, stdin: Terminal | None = None) -> CommandError:
        return self.assertRaises(CommandError, self.run_command, *arguments, stdin=stdin)


class ImportCase(ChangeCase):
    commands = (transfer,)

    def file(self, content: object, name: str = "keys.json") -> str:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        path = Path(directory.name, name)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return str(path)

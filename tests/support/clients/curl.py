"""curl as a client of the HTTP API. Each request is a process, so a test can do other things while it waits."""

import json
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from email.message import Message
from email.parser import BytesHeaderParser
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, TLSFiles

WANTS_EVENTS: Final = ("-H", "Accept: text/event-stream")
FOR_EVER: Final = "wait=1h"  # A poll with this query does not end by itself during a test.


class Response(NamedTuple):
    """The final response to a request."""

    version: str
    status: int
    fields: Message
    body: bytes

    @property
    def etag(self) -> str:
        """The entity tag, with its quotes."""
        return str(self.fields["ETag"])

    @property
    def problem(self) -> tuple[int, str]:
        """The status and the code of a problem; the code is empty for any other response."""
        is_problem = self.fields["Content-Type"] == "application/problem+json"
        return self.status, self.json()["code"] if is_problem else ""

    def json(self) -> Any:
        """The parsed body."""
        return json.loads(self.body)


class Event(NamedTuple):
    """A server-sent event."""

    name: str
    id: str
    data: Any


class Transfer:
    """A curl process with one request."""

    def __init__(self, command: Sequence[str], directory: Path, body: bytes) -> None:
        (directory / "input").write_bytes(body)
        self._output, self._log = directory / "output", directory / "log"
        self._output.touch()
        with (directory / "input").open("rb") as source, self._log.open("wb") as log:
            self._process = subprocess.Popen([*command, "--output", self._output], stdin=source, stderr=log)

    @property
    def log(self) -> str:
        """What ``--verbose`` has printed so far."""
        return self._log.read_text(errors="replace")

    @property
    def is_over(self) -> bool:
        """Whether curl has ended."""
        return self._process.poll() is not None

    def exit_status(self) -> int:
        """Wait until curl has ended."""
        return self._process.wait(HANG_S)

    def response(self) -> Response:
        """Wait for the response. Raises ConnectionError if curl does not get all of it."""
        if self.exit_status():
            raise ConnectionError(self.log)
        head, _, body = self._output.read_bytes().partition(b"\r\n\r\n")
        if head.split()[1] == b"100":
            head, _, body = body.partition(b"\r\n\r\n")
        status_line, _, fields = head.partition(b"\r\n")
        version, status, *_ = status_line.decode().split()
        return Response(version, int(status), BytesHeaderParser().parsebytes(fields), body)

    def events(self) -> list[Event]:
        """The events that have arrived so far."""
        *blocks, _ = self._output.read_bytes().partition(b"\r\n\r\n")[2].decode().split("\n\n")
        parsed = [dict(line.split(": ", 1) for line in block.split("\n") if ": " in line) for block in blocks]
        return [Event(each["event"], each.get("id", ""), json.loads(each["data"])) for each in parsed if "data" in each]

    def wait_for_event(self, name: str, **data: object) -> Event:
        """Wait for the first event with this name whose data has these members.

        Raises:
            ConnectionError: the response has ended without it.
        """

        def found() -> list[Event]:
            return [each for each in self.events() if each.name == name and data.items() <= each.data.items()]

        until(f"the event {name} {data} arrives", lambda: self.is_over or bool(found()))
        if not found():
            raise ConnectionError(f"no event {name} {data} in {self._output.read_text()}\n{self.log}")
        return found()[0]

    def changes(self) -> list[tuple[str, str]]:
        """The kind and the key of each change that has arrived so far."""
        return [(each.name, each.data["key"]) for each in self.events() if each.name in ("put", "delete")]

    def resumption(self) -> tuple[str, str]:
        """The options of curl that continue this stream."""
        last_id = [each.id for each in self.events() if each.id][-1]
        return "-H", f"Last-Event-ID: {last_id}"

    def kill(self) -> None:
        """End curl if it still runs."""
        self._process.kill()
        self._process.wait()


@dataclass(frozen=True, kw_only=True)
class Curl:
    """Sends requests to one address.

    Args:
        directory: for the files of the transfers.
        add_cleanup: that of the test, which ends the processes.
        options: of each request.
    """

    address: str
    tls: TLSFiles | None
    directory: Path
    add_cleanup: Callable[[Callable[[], None]], object]
    options: Sequence[str] = ()

    def begin(self, target: str, *options: str, body: bytes = b"") -> Transfer:
        """Start a request. ``body`` is curl's standard input."""
        command = [require("curl", package="curl"), "--disable", "--noproxy", "*", "--silent", "--verbose"]
        command += ["--include", "--no-buffer", "--globoff"]
        if self.tls:
            command += ["--cacert", str(self.tls.ca), "--cert", str(self.tls.client_cert)]
            command += ["--key", str(self.tls.client_key)]
        command += [*self.options, *options, self.address + target]
        transfer = Transfer(command, Path(tempfile.mkdtemp(dir=self.directory)), body)
        self.add_cleanup(transfer.kill)
        return transfer

    def get(self, target: str, *options: str) -> Response:
        """Make a request without a body."""
        return self.begin(target, *options).response()

    def put(self, target: str, value: bytes = b"", *options: str) -> Response:
        """Write a value."""
        return self.begin(target, "-X", "PUT", "--data-binary", "@-", *options, body=value).response()

    def delete(self, target: str, *options: str) -> Response:
        """Delete a key or a directory."""
        return self.get(target, "-X", "DELETE", *options)

    def transact(self, transaction: object) -> Response:
        """Run a transaction."""
        return self.begin("/txn", "--data-binary", "@-", body=json.dumps(transaction).encode()).response()

    def stream(self, target: str, *options: str) -> Transfer:
        """Open a stream of events, and wait until it is ready."""
        transfer = self.begin(target, *WANTS_EVENTS, *options)
        transfer.wait_for_event("ready")
        return transfer

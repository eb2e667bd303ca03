"""Single requests to the v2 API, each on a new connection."""

import json
from contextlib import closing
from typing import Any

from tests.support.clients.v2 import V2Client, V2Request, V2Response
from tests.support.servers.launchers.processes import ServerProcess

JSON = (("Content-Type", "application/json"),)


def ask(server: ServerProcess, *requests: V2Request) -> list[V2Response]:
    """Send some requests on one connection, and return the responses."""
    with closing(V2Client(server)) as client:
        return [client.ask(request) for request in requests]


def get(server: ServerProcess, path: bytes) -> Any:
    """Return the JSON of a page."""
    (reply,) = ask(server, V2Request("GET", path))
    return json.loads(reply.body)

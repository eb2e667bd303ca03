"""Calls the HTTP API from Twisted, using treq and a client certificate.

Run ``python health.py`` in the directory that contains the member's ``data`` directory.
"""

import treq
from twisted.internet.task import react

from twistedkv.client import http_agent


async def main(reactor: object) -> None:
    agent = http_agent(ca_file="data/pki/ca.crt", cert_file="data/pki/client.crt", key_file="data/pki/client.key")
    response = await treq.get("https://127.0.0.1:2379/health", agent=agent)
    print(response.code)


react(main)

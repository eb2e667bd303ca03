"""Finds out whether a cluster serves the v2 API to clients other than root, who then bypass users and quotas."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from twistedkv.admin.probe import probe
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.client.transport.http import HTTPClient
from twistedkv.errors import KVError
from twistedkv.pb.rpc_pb2 import MemberListRequest

V2_RISK: Final = "ignores users and quotas, so any client can fill the database through it"
V2_ADVICE: Final = "Unless clients need that, restart each member without --enable-v2=true, or with --enable-v2=false"

_TIMEOUT_S: Final = 2.0


async def serving_v2(channel: Channel, endpoints: Iterable[Endpoint]) -> set[Endpoint]:
    """Those of the endpoints at which the v2 API answers all clients, even if authentication is enabled."""

    async def answers_v2(server_channel: Channel) -> bool:
        with suppress(KVError):
            if (await probe(server_channel)).metrics.get("twistedkv_v2_requires_root", 0):
                return False
        # This request needs no user, and adds no entry to the log, which etcd 3.6 and later would crash on.
        response = await HTTPClient(server_channel, server_channel.endpoints[0], _TIMEOUT_S).request(
            "GET", "/v2/members"
        )
        return response.status == 200

    answers, _ = await ask_all(channel, set(endpoints), answers_v2)
    return {endpoint for endpoint, is_on in answers if is_on}


async def v2_warning(channel: Channel) -> str:
    """A warning if any member serves the v2 API to all clients; otherwise empty."""
    if not await serving_v2(channel, channel.endpoints):
        advertised: set[Endpoint] = set()
        with suppress(KVError):
            members = (await channel.unary(methods.MEMBER_LIST, MemberListRequest())).members
            advertised = {Endpoint.parse(url) for member in members for url in member.clientURLs}
        if not await serving_v2(channel, advertised.difference(channel.endpoints)):
            return ""
    return f"Warning: the v2 API is open to all clients, and {V2_RISK}. {V2_ADVICE}."

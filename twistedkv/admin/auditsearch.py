"""Finds out who changed a key. Only the member that took a call has it in its audit log, so all members are asked."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import KVError
from twistedkv.pb.history_pb2 import AuthorsRequest, AuthorsResponse
from twistedkv.pb.methods import AUTHORS, MEMBER_LIST
from twistedkv.pb.rpc_pb2 import MemberListRequest

MAX_REVISIONS: Final = 1000  # Servers refuse longer requests.
# The timeout for the other members is short, because a history is useful even without its authors.
_TIMEOUT_S: Final = 2.0


async def known_authors(
    channel: Channel, key: bytes, revisions: Sequence[int], *, ask_others: bool = True
) -> dict[int, str]:
    """The authors of the newest :data:`MAX_REVISIONS` of these changes of a key, as far as they can be found out.

    Args:
        ask_others: False asks only the channel's server.
    """
    found: dict[int, str] = {}
    wanted = sorted(revisions)[-MAX_REVISIONS:]

    async def ask(server_channel: Channel) -> AuthorsResponse:
        missing = [revision for revision in wanted if revision not in found]
        return await server_channel.unary(AUTHORS, AuthorsRequest(key=key, revisions=missing))

    if not wanted:
        return found
    with suppress(KVError):  # etcd lacks the method.
        first = await ask(channel)
        found.update(first.authors)
        if not ask_others or len(found) == len(wanted):
            return found
        members = (await channel.unary(MEMBER_LIST, MemberListRequest())).members
        urls = [url for member in members if first.header.member_id != member.ID for url in member.clientURLs]
        # The user may reach the members at other addresses than those that they advertise.
        given = channel.endpoints if urls and len(channel.endpoints) > 1 else ()
        endpoints = {endpoint.text: endpoint for endpoint in (*given, *map(Endpoint.parse, urls))}
        answers, _ = await ask_all(channel, endpoints.values(), ask, wait_for_ready=False, timeout_s=_TIMEOUT_S)
        for _, answer in answers:
            # From this machine, an address may lead to another cluster.
            if answer.header.cluster_id == first.header.cluster_id:
                found.update(answer.authors)
    return found

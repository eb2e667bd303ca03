"""The output of ``member``."""

from collections.abc import Iterable, Mapping
from typing import Final

import click
from google.protobuf.message import Message

from twistedkv.cli.command import current_settings
from twistedkv.cli.output import Fields, header_fields, id_value, json_fields, quoted, show
from twistedkv.config.joining import start_settings
from twistedkv.pb import rpc_pb2 as pb

MemberResponse = (
    pb.MemberAddResponse
    | pb.MemberListResponse
    | pb.MemberPromoteResponse
    | pb.MemberRemoveResponse
    | pb.MemberUpdateResponse
)

_TITLES: Final = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
_START_REPLICA: Final = """
Export these variables on the replica's machine, and start it with an empty data directory:

    twistedkv --listen-peer-urls={peer_urls} --listen-client-urls=URLS

It needs the other members' --max-learners and, with TLS, certificates from their CA:
see tkv help clustering replicas."""


def show_members(response: pb.MemberListResponse) -> None:
    rows = [_member_row(member) for member in response.members]
    show(response, map(", ".join, rows), _with_hex_ids(response), _member_fields(response), (_TITLES, rows))


def show_added(response: pb.MemberAddResponse, name: str, peer_urls: str, replica: bool) -> None:
    show(response, added_lines(response, name, peer_urls, replica), _with_hex_ids(response))


def show_replica_start(peer_urls: str) -> None:
    """Say how to start a replica that has no invitation."""
    click.echo(_START_REPLICA.format(peer_urls=peer_urls), err=True)


def show_changed(response: MemberResponse, identity: int, change: str) -> None:
    """Print the response to a change of a member, such as "removed from"."""
    show(response, [changed_line(response, identity, change)], _with_hex_ids(response))


def changed_line(response: MemberResponse, identity: int, change: str) -> str:
    return f"Member {identity:16x} {change} cluster {response.header.cluster_id:16x}"


def added_lines(response: pb.MemberAddResponse, name: str, peer_urls: str, replica: bool = False) -> Iterable[str]:
    """A confirmation, and the environment variables for the first start of the new member."""
    new = response.member
    role = " as replica" if replica else " as learner" if new.isLearner else ""
    yield f"Member {new.ID:16x} added{role} to cluster {response.header.cluster_id:16x}"
    yield ""
    yield from _setting_lines(start_settings(response.members, new, name, peer_urls, replica))


def show_start_settings(members: Iterable[pb.Member], new: pb.Member, name: str, replica: bool) -> None:
    """Print the environment variables for the first start of ``new`` again."""
    variables = start_settings(members, new, name, ",".join(new.peerURLs), replica)
    show(None, _setting_lines(variables), variables)


def _setting_lines(variables: Mapping[str, str]) -> Iterable[str]:
    return (f"{name}={quoted(value)}" for name, value in variables.items())


def _member_row(member: pb.Member) -> list[str]:
    return [
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        str(member.isLearner).lower(),
    ]


def _member_fields(response: pb.MemberListResponse) -> Fields:
    yield from header_fields(response.header)
    for member in response.members:
        yield "ID", id_value(member.ID)
        yield "Name", member.name
        yield from (("PeerURL", url) for url in member.peerURLs)
        yield from (("ClientURL", url) for url in member.clientURLs)
        yield "IsLearner", member.isLearner
        yield ""


def _with_hex_ids(response: MemberResponse) -> object:
    """The response for the format "json"; with ``--hex``, its IDs are hexadecimal."""
    if not current_settings().hex:
        return response
    value: dict[str, object] = {"header": _in_hex(response.header, "cluster_id", "member_id")}
    if isinstance(response, pb.MemberAddResponse):
        value["member"] = _in_hex(response.member, "ID")
    return value | {"members": [_in_hex(member, "ID") for member in response.members]}


def _in_hex(message: Message, *names: str) -> dict[str, object]:
    return json_fields(message) | {name: f"{getattr(message, name):x}" for name in names}

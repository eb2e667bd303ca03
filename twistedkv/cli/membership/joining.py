"""The invitation that ``member add``, ``replace`` and ``settings`` print in a cluster that has its own CA.

The startup settings of etcdctl name no certificates, so they alone cannot start a member on an empty machine.
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import click

from twistedkv.cli.admin.invitations import JoinInstructions, create_invitation, join_instructions, show_command
from twistedkv.config.addresses import is_local
from twistedkv.config.invitations import CLIENT_PORT, PEER_PORT, InvitationToken, urls_at
from twistedkv.config.joining import is_to_vote
from twistedkv.config.urls import MemberURL, is_address, parse_url
from twistedkv.errors import Code, KVError
from twistedkv.pb import certificates_pb2 as pb
from twistedkv.pb import methods

if TYPE_CHECKING:
    from twistedkv.client.transport.channel import Channel
    from twistedkv.pb.rpc_pb2 import Member


@dataclass(frozen=True, slots=True)
class JoinOffer:
    """An invitation for a new member. Both ``invitation`` and ``refusal`` are empty in a cluster without its own CA."""

    name: str
    peer_urls: Sequence[MemberURL]
    invitation: pb.Invitation | None = None
    refusal: str = ""  # The reason why the cluster has not issued an invitation.
    instructions: JoinInstructions = JoinInstructions()

    def show(
        self,
        new: Member,
        members: Iterable[Member],
        *,
        replica: bool = False,
        stays_learner: bool = False,
        may_move: bool = False,
        is_result: bool = False,
    ) -> None:
        """Print the command that starts the new member, or why there is none.

        Args:
            new: the member that has been added.
            members: their client ports are avoided, or reused if a member has the new one's peer URLs.
            may_move: the peer URLs are those of a former member, whose address the new machine need not have.
            is_result: print the command on standard output. Everything else always goes to standard error.
        """
        if self.instructions.note:
            click.echo(f"\n{self.instructions.note}", err=True)
        if self.refusal:
            click.echo(
                f"\n{self.name} also needs certificates from the cluster's CA: see `tkv certs create --help`. "
                f"It cannot be invited: {self.refusal}",
                err=True,
            )
        if self.invitation is None:
            return
        self.invitation.is_replica, self.invitation.stays_learner = replica, stays_learner
        self.invitation.member = new.ID
        may_move = may_move and len(self.peer_urls) == 1 and not is_local(self.peer_urls[0])
        if may_move:
            self.invitation.address = self.peer_urls[0].host
        token = InvitationToken(self.invitation).text
        words = ["--join", token, "--replica"] if replica else ["--join", token]
        words += port_options(self.peer_urls[0], members) if may_move else url_options(self.peer_urls, members)
        click.echo(
            f"\nRun this on the machine of {self.name}, with an empty data directory. It works once, within an hour; "
            "keep it secret until then. Only a member that already has certificates uses the variables of "
            "`tkv member settings` instead.",
            err=True,
        )
        line = f"{self.instructions.command} {shlex.join(words)}"
        if is_result:
            show_command(line, token)
        else:
            click.echo(line, err=True)


async def offer_to_join(
    channel: Channel, name: str, peer_urls: Iterable[str], promotes: bool | None = False
) -> JoinOffer:
    """Invite a member if the cluster has its own CA.

    Args:
        promotes: the member is added as a learner, and is to get its vote even if it does not use the invitation.
            None: as in its last invitation.
    """
    urls = [parse_url(url.strip()) for url in peer_urls]
    offer = JoinOffer(name, urls, instructions=await join_instructions(channel, name))
    try:
        # This fails if the cluster does not have its own CA.
        registry = await channel.unary(methods.LIST_CERTIFICATES, pb.ListRequest())
    except KVError as error:
        return replace(offer, refusal=_reason(error) if error.code == Code.PERMISSION_DENIED else "")
    if not all(url.secure and not url.is_socket for url in urls):
        return replace(offer, refusal="this cluster uses TLS, so the peer URLs must begin with https://")
    if promotes is None:
        promotes = is_to_vote(name, registry.issued)
    request = pb.InviteRequest(name=name, is_member=True, allows_loopback=all(map(is_local, urls)), promotes=promotes)
    try:
        return replace(offer, invitation=await create_invitation(channel, request))
    except KVError as error:
        return replace(offer, refusal=_reason(error))


def url_options(peer_urls: Sequence[MemberURL], members: Iterable[Member]) -> list[str]:
    """The options with which a member listens on ``peer_urls``, and on a client port that no other member has."""
    address = _machine(peer_urls[0])
    options = [f"--address={address}"]
    advertised = ",".join(map(str, peer_urls))
    if advertised != urls_at(address)["initial-advertise-peer-urls"]:
        listened = ",".join(dict.fromkeys(str(_listened(url)) for url in peer_urls))
        options += [f"--listen-peer-urls={listened}", f"--initial-advertise-peer-urls={advertised}"]
    client_url = _listened(peer_urls[0])._replace(port=_client_port(peer_urls, members))
    if client_url.port != CLIENT_PORT:
        options.append(f"--listen-client-urls={client_url}")
    return options


def port_options(peer_url: MemberURL, members: Iterable[Member]) -> list[str]:
    """The options with which a member gets the ports of the one at ``peer_url``, at whichever address it has."""
    ports = (("peer", peer_url.port, PEER_PORT), ("client", _client_port([peer_url], members), CLIENT_PORT))
    return [f"--listen-{side}-urls=https://0.0.0.0:{port}" for side, port, default in ports if port != default]


def _client_port(peer_urls: Sequence[MemberURL], members: Iterable[Member]) -> int:
    """Choose the client port of a new member.

    It is the port of the member that is being replaced, or the port below the peer port if another member runs on the
    same machine, or else the default.
    """
    port = CLIENT_PORT
    for member in members:
        urls = [parse_url(url) for url in member.clientURLs if url.startswith("https://")]
        if urls and set(member.peerURLs) == set(map(str, peer_urls)):
            return urls[0].port
        if any(_machine(url) == _machine(peer_urls[0]) for url in urls):
            port = peer_urls[0].port - 1
    return port


def _machine(url: MemberURL) -> str:
    return _listened(url).host if is_local(url) else url.host


def _listened(url: MemberURL) -> MemberURL:
    """The URL to listen on for an advertised one, because a member cannot listen on a host name."""
    return url if is_address(url.host) else url._replace(host="127.0.0.1" if is_local(url) else "0.0.0.0")


def _reason(error: KVError) -> str:
    return error.text.removeprefix("twistedkv: ")

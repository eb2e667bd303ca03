"""``--join``: gets a new member its certificates and its place in the cluster, and later its vote.

Each step can be repeated. The keys are saved first, because the cluster accepts the invitation again only for the same
keys. The file that says that the member has joined is saved last.
"""

from __future__ import annotations

import socket
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.app.freeports import check_ports
from twistedkv.app.pki.authority import LOOPBACK, Certificates, make_home, own_key
from twistedkv.config.invitations import Joined, address_towards
from twistedkv.config.options import Config
from twistedkv.errors import KVError, NotLearnerError, TooManyLearnersError, UnhealthyError
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
from twistedkv.privatefiles import replace_file
from twistedkv.protocols.tls.issued import signing_request
from twistedkv.reactor import Reactor
from twistedkv.server.bootstrap.founding import BootstrapError
from twistedkv.storage.wal.files import WAL
from twistedkv.waiting.repeatederror import RepeatedError

if TYPE_CHECKING:  # slow to import
    from twistedkv.server.member import Member
    from twistedkv.server.membership.reconfiguration import Reconfiguration

_RETRY_S: Final = 0.5
_WAITS: Final = {
    TooManyLearnersError: "another learner must be promoted or removed first, or --max-learners raised everywhere",
    UnhealthyError: "too few members have been connected for the last seconds",
}

_log = Logger()


async def join(config: Config, reactor: Reactor) -> Config:
    """Redeem the invitation, unless this member has done so. Returns the options with what the cluster has told it.

    Raises:
        BootstrapError: the invitation or the data directory cannot be used.
    """
    from twistedkv.client.invitations import begin_attempt, name_of  # only this needs the client library

    assert config.join is not None
    invitation, data_dir = config.join.invitation, config.data_dir
    name = name_of(invitation)
    joined, files = Joined.read(data_dir), Certificates.at(config.own_certificates_directory)
    if joined and joined.invitation == name:
        return config
    if joined or files.ca.key.exists() or WAL.exists(config.wal_directory):
        raise BootstrapError(
            f"{data_dir} belongs to a member that did not join with this invitation; start that member with its own "
            "options, or choose an empty --data-dir"
        )
    check_ports(config)
    begin_attempt(
        invitation, make_home(config.own_certificates_directory), [pair.key for pair in files.leaves.values()]
    )
    urls = (*config.advertise_client_urls, *config.initial_advertise_peer_urls)
    source = address_towards(list(invitation.endpoints))  # the others check the address from which a peer connects
    request = RedeemRequest(
        requests=[signing_request(own_key(pair)) for pair in files.leaves.values()],
        hosts=filter(None, (*LOOPBACK, socket.gethostname(), source, *(url.host for url in urls if not url.is_socket))),
        peer_urls=map(str, config.initial_advertise_peer_urls),
    )
    response = await _redeem(invitation, request, config, reactor)
    for pair, certificate in zip(files.leaves.values(), response.certificates, strict=True):
        replace_file(pair.certificate, certificate)
    replace_file(files.ca.certificate, response.authorities)
    replace_file(
        Joined.file(data_dir), Joined(name, config.address, [*response.peer_urls], response.max_learners).encoded()
    )
    _log.info("got certificates from the cluster, which has added this member as a learner")
    return replace(config, max_learners=response.max_learners)


async def _redeem(invitation: Invitation, request: RedeemRequest, config: Config, reactor: Reactor) -> RedeemResponse:
    from twistedkv.client.invitations import redeem

    last = RepeatedError()
    while True:
        try:
            return await redeem(invitation, request, config.own_certificates_directory, reactor)
        except (TooManyLearnersError, UnhealthyError) as error:
            if last.is_new(error):
                _log.info("waiting to join: {reason}", reason=_WAITS[type(error)])
        except KVError as error:
            raise BootstrapError(f"cannot join: {error.text.removeprefix('twistedkv: ')}") from error
        await deferLater(reactor, 2 * _RETRY_S)


async def become_voter(member: Member, reconfiguration: Reconfiguration) -> None:
    """Have this member promoted if it is a learner. Call it when the member has caught up with the log."""
    last = RepeatedError()
    while member.is_learner and not member.stopped:
        try:
            await reconfiguration.promote(member.cluster.member_id, lambda: not member.stopped)
            await member.requests.reads.until_readable()
            _log.info("this member has caught up, and was promoted")
            continue
        except NotLearnerError:
            pass  # this member has not applied its promotion yet
        except KVError as error:
            if last.is_new(error):
                _log.info("waiting to be promoted: {error}", error=error)
        await deferLater(member.reactor, _RETRY_S)

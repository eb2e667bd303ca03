"""``--join``: gets a new member its certificates, adds it to the cluster, and later has it promoted to a voter.

Each step can be repeated. The keys are saved first, because the cluster accepts the invitation again only for the same
keys. The file that says that the member has joined is saved last.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.app.pki.files.automatic import check_authority_is_not_lost
from twistedkv.app.pki.files.directory import CertificateFiles, make_home, own_key
from twistedkv.app.pki.files.issuing import LOOPBACK
from twistedkv.app.platform import Platform
from twistedkv.config.invitations import JoinRecord
from twistedkv.config.options import Config
from twistedkv.errors import Code, KVError, NotLearnerError, TooManyLearnersError, UnhealthyError
from twistedkv.files.private import replace_file
from twistedkv.pb.certificates_pb2 import Invitation, RedeemRequest, RedeemResponse
from twistedkv.protocols.tls.issued import signing_request
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.storage.encryption.sources import keyring_of
from twistedkv.storage.wal.files import WAL

_REDEEM_RETRY_S: Final = 1.0
_PROMOTE_RETRY_S: Final = 0.5
_REASONS_TO_WAIT: Final = {
    TooManyLearnersError: "another learner must be promoted or removed first, or --max-learners raised everywhere",
    UnhealthyError: "too few members have been connected for the last seconds",
}

_log = Logger()


async def join(config: Config, platform: Platform) -> Config:
    """Redeem the invitation, unless this member has done so. Returns the options with what the cluster has told it.

    Raises:
        BootstrapError: the invitation or the data directory cannot be used.
        BackendError: the encryption keys cannot be read.
        CannotListenError: a port is in use.
    """
    # The import is deferred, because only a join needs the client library.
    from twistedkv.client.invitations import begin_attempt, name_of

    assert config.join is not None
    invitation = config.join.invitation
    files = CertificateFiles.at(config.own_certificates_directory)
    earlier = JoinRecord.read(config.data_dir)
    if earlier is not None and earlier.invitation == name_of(invitation):
        return config
    if earlier is not None or files.ca.key.exists() or WAL.exists(config.wal_directory):
        check_authority_is_not_lost(config)
        raise BootstrapError(
            f"{config.data_dir} belongs to a member that did not join with this invitation; start that member with its "
            "own options, or choose an empty --data-dir"
        )
    platform.check_ports(config)  # Check the ports before the cluster gets a learner that could not start.
    keyring = await platform.in_thread(partial(keyring_of, config))

    home = make_home(config.own_certificates_directory)
    pairs = list(files.leaves.values())
    begin_attempt(invitation, home, [pair.key for pair in pairs])
    request = RedeemRequest(
        requests=[signing_request(own_key(pair)) for pair in pairs],
        hosts=_hosts(config, invitation, platform),
        peer_urls=[str(url) for url in config.initial_advertise_peer_urls],
        member=invitation.member,
        encryption_keys=" ".join(keyring.ids) if keyring else "",
    )
    response = await _redeem(invitation, request, config, platform)

    for pair, certificate in zip(pairs, response.certificates, strict=True):
        replace_file(pair.certificate, certificate)
    replace_file(files.ca.certificate, response.authorities)
    record = JoinRecord(
        invitation=name_of(invitation),
        address=config.address,
        peer_urls=list(response.peer_urls),
        max_learners=response.max_learners,
    )
    remember_replica(config, None)
    replace_file(JoinRecord.file(config.data_dir), record.encoded())
    _log.info("got certificates from the cluster, which has added this member as a learner")
    return replace(config, max_learners=response.max_learners)


def remember_replica(config: Config, me: MemberInfo | None) -> None:
    """Record that an invited member is or was a replica. Call it before the member publishes another name.

    Args:
        me: the member as its database has it.
    """
    is_replica = config.replica or (me is not None and me.is_replica)
    if config.join and is_replica and not _replica_file(config).exists():
        replace_file(_replica_file(config), b"")


def remember_address(config: Config) -> None:
    """Make the address of an invited member the default of its next start. Call it when the cluster has accepted it."""
    record = JoinRecord.read(config.data_dir) if config.join else None
    if record is not None and record.address != config.address:
        replace_file(JoinRecord.file(config.data_dir), replace(record, address=config.address).encoded())


def asks_for_vote(config: Config) -> bool:
    """Whether this member, as a learner, asks for its promotion.

    A former replica that merely lacks its option does not.
    """
    if config.join is None or config.replica or config.join.invitation.stays_learner:
        return False
    was_replica = config.join.invitation.is_replica or _replica_file(config).exists()
    return config.join.wants_vote or not was_replica


async def become_voter(
    *,
    clock: IReactorTime,
    is_waiting: Callable[[], bool],
    promote: Callable[[], Awaitable[object]],
    until_readable: Callable[[], Awaitable[object]],
) -> None:
    """Have this member promoted if it is a learner. Call it when the member has caught up with the log.

    Args:
        is_waiting: returns whether the member runs, and is still a learner.
        promote: asks the leader to promote it.
        until_readable: waits until the member has applied all changes that were acknowledged before.
    """
    last_error = RepeatedError()
    while is_waiting():
        try:
            await promote()
            await until_readable()
        except NotLearnerError:  # This member has not applied its promotion yet.
            await deferLater(clock, _PROMOTE_RETRY_S)
        except KVError as error:
            if last_error.is_new(error):
                _log.info("waiting to be promoted: {error}", error=error)
            await deferLater(clock, _PROMOTE_RETRY_S)
        else:
            _log.info("this member has caught up, and was promoted")


def _replica_file(config: Config) -> Path:
    """An empty file that marks a replica. It is no field of JoinRecord, as earlier releases could not read that."""
    return config.own_certificates_directory / "replica"


def _hosts(config: Config, invitation: Invitation, platform: Platform) -> list[str]:
    """The names and addresses for the certificates of server and peer."""
    # The other members check the address from which a peer connects.
    source = platform.address_towards(invitation.endpoints)
    urls = (*config.advertise_client_urls, *config.initial_advertise_peer_urls)
    hosts = [*LOOPBACK, platform.host_name(), source, *(url.host for url in urls if not url.is_socket)]
    return [host for host in (*hosts, *config.extra_cert_hosts) if host]


async def _redeem(invitation: Invitation, request: RedeemRequest, config: Config, platform: Platform) -> RedeemResponse:
    """Redeem the invitation, and wait for as long as the cluster cannot take another learner."""
    last_error = RepeatedError()
    while True:
        try:
            return await platform.redeem(invitation, request, config.own_certificates_directory)
        except (TooManyLearnersError, UnhealthyError) as error:
            # The member could be waiting for the learner slot that it occupies itself.
            if invitation.member and isinstance(error, TooManyLearnersError):
                raise BootstrapError(
                    f"cannot join: this invitation is for the member {invitation.member:x}, which was removed; "
                    "ask for a new invitation"
                ) from error
            if last_error.is_new(error):
                _log.info("waiting to join: {reason}", reason=_REASONS_TO_WAIT[type(error)])
        except KVError as error:
            if error.code != Code.ABORTED:  # After a race with another join, the next attempt learns who has won.
                raise BootstrapError(f"cannot join: {error.text.removeprefix('twistedkv: ')}") from error
        await deferLater(platform.reactor, _REDEEM_RETRY_S)

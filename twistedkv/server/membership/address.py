"""Tells the cluster the new peer URLs of a member that was started at another address.

etcd ignores ``--initial-advertise-peer-urls`` after the first start. A member that has moved then still takes part in
Raft, over the connections that it opens itself. But nobody can send it a snapshot, or forward a keepalive to it.

Options that differ from the recorded URLs do not prove a move: ``member update`` may have set the URL of a proxy, or
the option was dropped after the first start. So the recorded URLs stay if they still work, unless ``--address`` is new.

A copy of a member, such as a cloned machine, looks like a member that has moved. Only the original's response at the
recorded URLs tells them apart.
"""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.config.addresses import is_local, is_wildcard, reachable
from twistedkv.config.urls import MemberURL, is_address, parse_url
from twistedkv.errors import KVError, PeerURLExistsError
from twistedkv.protocols.peer.streams import MAX_REDIAL_S
from twistedkv.protocols.tls.certificates import is_good_for
from twistedkv.scheduling.repeatederror import RepeatedError
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration

DIAL_WAIT_S: Final = 5.0  # The time to wait for a connection from another member, which tries at least once a second.

_POLL_S: Final = 0.1
_RETRY_S: Final = 0.5

_log = Logger()


class PeerAddress:
    """Compares the peer URLs in a member's options with those that the cluster has recorded.

    Create it before the member publishes its client URLs, because the earlier ones show whether ``--address`` is new.

    Args:
        is_dialled: returns whether another member has a connection open to the peer port.
    """

    def __init__(self, member: Member, reconfiguration: Reconfiguration, is_dialled: Callable[[], bool]) -> None:
        self._member = member
        self._config = member.config
        self._member_id = member.cluster.member_id
        self._membership = member.cluster.membership
        self._reconfiguration = reconfiguration
        self._is_dialled = is_dialled
        self._advertised = member.config.initial_advertise_peer_urls
        self._before_start = self._membership.members.get(self._member_id)

    async def check_not_cloned(self, responder_at: Callable[[MemberURL], Awaitable[tuple[int, int] | None]]) -> None:
        """Check that no other process serves this member. Call it before the peer port opens and Raft starts.

        Args:
            responder_at: returns the cluster ID and the member ID of the server at a peer URL, or None.

        Raises:
            BootstrapError: this member responds at a recorded URL. Two processes would vote under one ID.
        """
        # A copy of a single member disturbs nobody, and the two processes of a pair exclude each other by a lock.
        if self._is_alone() or self._config.force_new_cluster or self._config.standby:
            return
        listened = set(map(_comparable, self._config.listen_peer_urls))
        for url in self._recorded():
            if _comparable(url) in listened:
                continue  # The port was found to be free.
            if await responder_at(url) == (self._member.cluster.cluster_id, self._member_id):
                raise BootstrapError(
                    f"member {self._member_id:x} is still running at {url}, and {self._config.data_dir} is a copy of "
                    "its data. To move the member, stop it there, and start its latest data with the new --address. To "
                    "add a member, use an empty data directory and `tkv member invite`"
                )

    def explain(self) -> None:
        """Log a difference before the member waits for a quorum, which it never gets if most members have moved."""
        if self._differs() and not self._is_alone():
            _log.info(
                "the cluster knows this member at {recorded}, and not at {advertised}; changing that needs a quorum, "
                "so move one member at a time",
                recorded=_text(self._recorded()),
                advertised=_text(self._advertised),
            )

    async def wait_for_former_peers(self) -> None:
        """Before an empty single member serves, let members that know it with data connect, which stops it.

        The first member of a cluster that has grown since has no other member to ask. Nobody can connect to one that
        has just created its own CA, or listens on a random port. On loopback, where tests start many members, this
        waits only for a leader's heartbeat.
        """
        config, is_empty = self._config, self._member.state.applier.store.revision == 1
        is_reachable = not config.makes_peer_certificates and all(url.port for url in config.listen_peer_urls)
        if self._is_alone() and is_empty and is_reachable:
            redial_s = 0.0 if all(map(is_local, self._advertised)) else MAX_REDIAL_S
            await deferLater(self._member.reactor, redial_s + 2 * config.heartbeat_interval_ms / 1000)

    async def settle(self) -> None:
        """Record the advertised URLs if the member has moved. Call it when the member has caught up with the log.

        Raises:
            BootstrapError: the others do not reach this member, and would not at the advertised URLs either.
            StoppedError: the member has stopped.
        """
        if not self._differs():
            return
        obstacle = self._obstacle()
        if self._has_new_address() and not obstacle:
            await self._update()
        elif await self._may_still_work():
            self._log_kept()
        elif not obstacle:
            await self._update()
        elif self._is_alone():  # Nobody needs the peer URLs of a single member.
            self._log_kept()
        else:
            raise BootstrapError(
                f"the other members do not reach this one at {_text(self._recorded())}, and {obstacle}; start it "
                f"with the --address or peer URLs that it had, or run `{self._command()}` if they are right"
            )

    def _recorded(self) -> list[MemberURL]:
        me = self._membership.members.get(self._member_id)
        try:
            return [parse_url(url) for url in me.peer_urls] if me else []
        except ValueError:  # etcd accepts more kinds of URL, such as sockets.
            return []

    def _differs(self) -> bool:
        recorded = self._recorded()
        return bool(recorded) and set(map(_comparable, recorded)) != set(map(_comparable, self._advertised))

    def _is_alone(self) -> bool:
        return len(self._membership.members) == 1

    def _has_new_address(self) -> bool:
        """Whether the peer URLs are at an ``--address`` that this member did not have when it last ran."""
        address = self._config.address.lower()
        if self._before_start is None or not self._before_start.client_urls or self._config.standby:
            return False
        is_for_peers = any(url.host.lower() == address for url in self._advertised)
        is_for_clients = any(url.host.lower() == address for url in self._config.advertise_client_urls)
        was_published = any(urlsplit(url).hostname == address for url in self._before_start.client_urls)
        return is_for_peers and is_for_clients and not was_published

    async def _may_still_work(self) -> bool:
        """Whether the recorded URLs lead to this member, as far as it can tell."""
        if any(map(self._listens_at, self._recorded())):
            return True
        if self._is_alone():
            return self._config.standby  # The two processes of a pair would take turns to change the URLs.
        clock = self._member.reactor
        # The polls are counted, so that a pause of this process uses up no time.
        for _ in range(round(DIAL_WAIT_S / _POLL_S)):
            if self._is_dialled():
                return True
            await deferLater(clock, _POLL_S)
        return False

    def _listens_at(self, url: MemberURL) -> bool:
        listened = self._config.listen_peer_urls
        if _comparable(url) in map(_comparable, listened):
            return True
        # DNS may be late. An address that was only guessed for a wildcard must not replace a name for that reason.
        is_guessed = not self._config.address and self._advertised == reachable(listened)
        has_port = any(is_wildcard(listener.host) and listener._replace(host=url.host) == url for listener in listened)
        return is_guessed and has_port and not is_address(url.host)

    def _obstacle(self) -> str:
        """Why the others could not use the advertised URLs; empty if they could."""
        if all(map(is_local, self._advertised)) and not all(map(is_local, self._recorded())):
            return f"other machines cannot reach {_text(self._advertised)}"
        for other in self._membership.listed():
            if other.id != self._member_id and not set(other.peer_urls).isdisjoint(map(str, self._advertised)):
                return f"member {other.id:x} has the peer URL {','.join(other.peer_urls)}"
        file = self._config.peer_cert_file
        for url in self._advertised:
            if url.secure and file and not is_good_for(_certificate_in(file), url.host):
                return f"{file} is not valid for {url.host}"
        return ""

    async def _update(self) -> None:
        old = _text(self._recorded())
        last_error = RepeatedError()
        while self._differs():
            try:
                await self._reconfiguration.update(self._member_id, map(str, self._advertised))
            except PeerURLExistsError as error:
                raise BootstrapError(
                    f"another member has the peer URL {_text(self._advertised)}; use another --address"
                ) from error
            except KVError as error:
                if self._member.stopped:
                    raise
                if last_error.is_new(error):
                    _log.warn("cannot change this member's peer URLs yet, retrying: {error}", error=error)
                await deferLater(self._member.reactor, _RETRY_S)
        _log.info("changed this member's peer URLs from {old} to {new}", old=old, new=_text(self._recorded()))

    def _log_kept(self) -> None:
        _log.warn(
            "the cluster keeps {recorded} as this member's peer URLs; to change them, run `{command}`",
            recorded=_text(self._recorded()),
            command=self._command(),
        )

    def _command(self) -> str:
        return f"tkv member update {self._member_id:x} --peer-urls={_text(self._advertised)}"


def _comparable(url: MemberURL) -> MemberURL:
    return url._replace(host="127.0.0.1") if url.host == "localhost" else url


def _text(urls: Sequence[MemberURL]) -> str:
    return ",".join(map(str, urls))


def _certificate_in(file: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(Path(file).read_bytes())

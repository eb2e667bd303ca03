"""What members ask each other on the peer port: whether they can follow the register, and for the keys of the CAs."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cryptography import x509
from twisted.internet.defer import CancelledError

from twistedkv.app.pki.authority import issuers_among, read_keys
from twistedkv.app.pki.options import why_not_managed
from twistedkv.app.pki.ownfiles import OwnFiles
from twistedkv.app.pki.rotation import name_of
from twistedkv.config.options import Config
from twistedkv.errors import Code, RPCError
from twistedkv.protocols.http import ERROR_TEXT, JSON, PAGE_NOT_FOUND, Answer
from twistedkv.protocols.tls.certificates import key_id
from twistedkv.protocols.tls.issued import key_pem
from twistedkv.server.parts import Cluster
from twistedkv.server.peersite import PeerRequest, PeerSite
from twistedkv.state.cluster.members import MemberInfo

STATUS_PATH: Final = "/twistedkv/certificates"  # on the peer port
KEYS_PATH: Final = "/twistedkv/certificates/keys"


def refusal(text: str) -> RPCError:
    """The error for a command that cannot be carried out as things are."""
    return RPCError(Code.FAILED_PRECONDITION, f"twistedkv: {text}")


class OtherMembers:
    """Asks them, and answers them.

    Args:
        why_not: returns why this member cannot follow the register; empty if it can.
        is_managed: returns whether it does.
    """

    def __init__(
        self, cluster: Cluster, config: Config, why_not: Callable[[], str], is_managed: Callable[[], bool]
    ) -> None:
        self._cluster = cluster
        self._config = config
        self._files = OwnFiles(config)
        self._why_not = why_not
        self._is_managed = is_managed

    def serve(self, site: PeerSite) -> None:
        """Answer the other members."""
        site.add("GET", STATUS_PATH, self._answer_status)
        site.add("GET", KEYS_PATH, self._answer_keys)

    @property
    def connected(self) -> set[int]:
        """The IDs of this member and those that it is connected to."""
        me, peers = self._cluster.member_id, self._cluster.peers
        return {each for each in self._cluster.membership.members if each == me or peers.active_since(each) is not None}

    async def check(self, members: Iterable[MemberInfo]) -> bool:
        """Whether these members have the CA's key. Raises an error with the reason if one cannot use the register."""
        own, have_keys = key_id(self._files.authorities()[0].public_key()), True
        for member in members:
            if member.id == self._cluster.member_id:
                continue
            try:
                reply = await self._cluster.peers.ask(member.id, "GET", STATUS_PATH)
            except CancelledError:
                raise
            except Exception as error:  # any network error
                raise refusal(f"{name_of(member)} does not answer; start it or remove it") from error
            status = (
                json.loads(reply.body) if reply.status == 200 else {"obstacle": "it runs etcd or an earlier release"}
            )
            if obstacle := status["obstacle"] or ("" if own in status["authorities"] else "it has another CA"):
                raise refusal(
                    f"{name_of(member)} cannot manage certificates, because {obstacle}; see docs/certificates.md"
                )
            have_keys &= bool(status["has_key"])
        return have_keys

    async def fetch_keys(self, authorities: Sequence[x509.Certificate]) -> bool:
        """Get the keys that are missing from other members. Returns whether all of them have sent what they have."""
        unasked = self._cluster.membership.members.keys() - {self._cluster.member_id}
        for member_id in sorted(self.connected & unasked):
            if all(map(self._files.issuer, authorities)):
                break
            try:
                reply = await self._cluster.peers.ask(member_id, "GET", KEYS_PATH, timeout_s=2.0)
                keys = read_keys(reply.body, self._config.data_dir / "ca.key")
            except CancelledError:
                raise
            except Exception:  # any network error, or that member has no keys either
                continue
            self._files.add_keys(each.key for each in issuers_among(authorities, keys))
            unasked.remove(member_id)
        return not unasked

    async def _answer_status(self, _: PeerRequest) -> Answer:
        authorities = [] if why_not_managed(self._config) else self._files.authorities()
        status = {
            "obstacle": self._why_not(),
            "authorities": [key_id(each.public_key()) for each in authorities],
            "has_key": all(map(self._files.issuer, authorities)),
        }
        return Answer(200, JSON, json.dumps(status).encode())

    async def _answer_keys(self, _: PeerRequest) -> Answer:
        """Only a member that follows the register answers, because then nobody but members can use its peer port."""
        if not self._is_managed():
            return PAGE_NOT_FOUND
        return Answer(200, ERROR_TEXT, b"".join(map(key_pem, self._files.keys())))

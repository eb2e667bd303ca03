"""The token of an invitation as text, and the options that follow from ``--join`` and ``--address``.

A token is ``tkv1``, and then in Base64 for URLs an ``Invitation`` followed by its CRC-32. It is a secret, so no message
repeats it.
"""

import json
import os
import re
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from ipaddress import ip_address
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Final

from twistedkv.config.addresses import is_wildcard
from twistedkv.config.redaction import TOKEN_PREFIX
from twistedkv.config.urls import MemberURL, is_address, parse_url
from twistedkv.files.home import expand_home
from twistedkv.files.private import ownership_advice

if TYPE_CHECKING:  # This module is slow to import.
    from twistedkv.pb.certificates_pb2 import Invitation

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380

_MAX_FILE_BYTES: Final = 65_536
_MAX_TOKEN: Final = 4096  # The maximum length of a token, in characters.
_CHECKSUM_BYTES: Final = 4
_START: Final = rf"(?<![\w/.-]){TOKEN_PREFIX}"  # Matches the start of a token, but not the middle of a path.
_PIECE: Final = r"[\w-]{40}"  # Text that matches this is hardly the name of a file, but may be a part of a token.


@dataclass(frozen=True, slots=True)
class InvitationToken:
    """The token of an invitation, which ``repr`` does not show."""

    invitation: Invitation = field(repr=False)
    is_replica: bool = False  # Whether the line that was read has --replica.
    wants_vote: bool = False  # Whether the member's options have an explicit --replica=false.

    @property
    def text(self) -> str:
        """The token as one word that needs no quotes."""
        content = self.invitation.SerializeToString()
        return TOKEN_PREFIX + urlsafe_b64encode(content + _checksum(content)).decode().rstrip("=")

    @classmethod
    def read(cls, text: str) -> InvitationToken:
        """Find a token in ``text``, or in the file of that name. Either may have the whole line that was printed.

        Raises:
            ValueError: there is no complete token.
        """
        if not re.search(_START, text) or os.path.exists(text):
            text = _read_file(text)
        start = re.search(_START, text)
        if not start:
            raise ValueError(f"the file has no token, which begins with {TOKEN_PREFIX}")
        words = re.findall(r"[\w-]+", text[start.end() :][:_MAX_TOKEN], re.ASCII)
        # Mail programs break long lines and add text, so words are joined until their checksum is right.
        for count, encoded in enumerate(accumulate(words), 1):
            invitation = _decode(encoded)
            if invitation is not None:
                following = words[count:]
                return cls(invitation, is_replica=following[:1] == ["--replica"])
        raise ValueError("the token is cut off or damaged; copy the whole line again")


@dataclass(frozen=True, slots=True)
class JoinRecord:
    """The record that a member keeps of its join, so that the same options start it again."""

    invitation: str  # A hash of the invitation's certificate.
    address: str
    peer_urls: list[str]  # The peer URLs of the other members at the time of the join.
    max_learners: int

    @staticmethod
    def file(data_dir: Path) -> Path:
        """The path of the record. The member writes it when it has its certificates."""
        return data_dir / "pki" / "joined.json"

    @classmethod
    def read(cls, data_dir: Path) -> JoinRecord | None:
        """Read the record; None if the member has not joined.

        Raises:
            ValueError: the file cannot be read.
        """
        try:
            return cls(**json.loads(cls.file(data_dir).read_bytes()))
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError) as error:
            raise ValueError(f"{cls.file(data_dir)} cannot be read: {error}{ownership_advice(error)}") from error

    def encoded(self) -> bytes:
        """The content of the file."""
        return json.dumps(asdict(self)).encode()


def parse_address(text: str) -> str:
    """Parse ``--address``: an IP address or a host name."""
    host = text.strip().strip("[]")
    if "/" in host or host.count(":") == 1:
        raise ValueError("it takes no scheme and no port; for other ports, use the options for URLs")
    if host:
        parse_url(str(MemberURL("https", host, PEER_PORT)))  # This raises an error if no URL can have this host.
    if is_wildcard(host):
        raise ValueError("other machines cannot connect to it")
    return host


def urls_at(address: str) -> dict[str, str]:
    """The defaults of the options for URLs, for a member with this ``--address``."""
    listened = address if is_address(address) else "0.0.0.0"
    clients = [MemberURL("https", listened, CLIENT_PORT)]
    if is_address(address) and not ip_address(address).is_loopback:
        clients.append(MemberURL("https", "127.0.0.1", CLIENT_PORT))  # tkv looks for a member at this address.
    return {
        "listen-client-urls": ",".join(map(str, clients)),
        "advertise-client-urls": str(MemberURL("https", address, CLIENT_PORT)),
        "listen-peer-urls": str(MemberURL("https", listened, PEER_PORT)),
        "initial-advertise-peer-urls": str(MemberURL("https", address, PEER_PORT)),
    }


def _decode(encoded: str) -> Invitation | None:
    """The invitation in a token without its prefix; None if the token is incomplete or corrupt."""
    from google.protobuf.message import DecodeError

    from twistedkv.pb.certificates_pb2 import Invitation

    with suppress(ValueError, DecodeError):
        decoded = urlsafe_b64decode(encoded + "==")
        content = decoded[:-_CHECKSUM_BYTES]
        if content and decoded.endswith(_checksum(content)):
            return Invitation.FromString(content)
    return None


def _checksum(content: bytes) -> bytes:
    return zlib.crc32(content).to_bytes(_CHECKSUM_BYTES, "big")


def _read_file(name: str) -> str:
    try:
        with open(expand_home(name), "rb") as file:
            # Removing NUL bytes also makes UTF-16 readable.
            return file.read(_MAX_FILE_BYTES).replace(b"\0", b"").decode("ascii", "ignore")
    except OSError as error:
        may_be_secret = re.search(_PIECE, name) is not None
        shown = "" if may_be_secret or not name.isprintable() else f" ({name}: {error.strerror})"
        raise ValueError(f"it is neither a token, which begins with {TOKEN_PREFIX}, nor a file{shown}") from None

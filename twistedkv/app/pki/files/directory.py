"""The names of the files in a directory of certificates, and how to read them."""

from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from twistedkv.files.private import keep_private, make_directory, replace_file
from twistedkv.protocols.tls.issued import CLIENT_NAME, PEER_NAME, PEM_KEY, SERVER_NAME, Key, key_pem, new_key

_SupportedKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey


class CertificateFileError(ValueError):
    """A certificate file cannot be used; the message names it and the reason, in one line."""


@dataclass(frozen=True, slots=True)
class KeyPairFiles:
    """The files of one certificate and its private key."""

    certificate: Path
    key: Path

    @classmethod
    def named(cls, home: Path, name: str) -> KeyPairFiles:
        """The files ``NAME.crt`` and ``NAME.key`` in this directory, whether they exist or not."""
        return cls(certificate=home / f"{name}.crt", key=home / f"{name}.key")


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """The certificate and key files of a member. The CA's key may be missing."""

    ca: KeyPairFiles
    server: KeyPairFiles
    peer: KeyPairFiles
    client: KeyPairFiles

    @classmethod
    def at(cls, home: Path) -> CertificateFiles:
        """The files in this directory, whether they exist or not."""
        return cls(
            ca=KeyPairFiles.named(home, "ca"),
            server=KeyPairFiles.named(home, "server"),
            peer=KeyPairFiles.named(home, "peer"),
            client=KeyPairFiles.named(home, "client"),
        )

    @property
    def leaves(self) -> dict[str, KeyPairFiles]:
        """The files of server, peer and client, in this order, by their common names."""
        return {SERVER_NAME: self.server, PEER_NAME: self.peer, CLIENT_NAME: self.client}


def make_home(directory: str | Path) -> Path:
    """Create a directory for certificates, or make an existing one private. Other files in it are not changed."""
    home = Path(directory)
    make_directory(home)
    home.chmod(0o700)
    files = CertificateFiles.at(home)
    for pair in (files.ca, files.server, files.peer, files.client):
        keep_private(pair.certificate)
        keep_private(pair.key)
    return home


def read_certificate(pair: KeyPairFiles) -> x509.Certificate:
    """The first certificate in the file.

    Raises:
        OSError, ValueError: there is none.
    """
    return x509.load_pem_x509_certificate(pair.certificate.read_bytes())


def read_chain(pair: KeyPairFiles) -> list[x509.Certificate]:
    """The certificates after the first one in the file, which a server sends with it.

    Raises:
        OSError, ValueError: the file is missing or corrupt.
    """
    return x509.load_pem_x509_certificates(pair.certificate.read_bytes())[1:]


def read_keys(pair: KeyPairFiles) -> list[Key]:
    """The private keys in the file. A CA's file has two keys while the CA is being replaced.

    Raises:
        OSError, ValueError: there is no key, or one that cannot be used.
    """
    return parse_keys(pair.key.read_bytes(), pair.key)


def parse_keys(content: bytes, file: Path) -> list[Key]:
    """The private keys in PEM.

    Args:
        file: what an error message calls the content.

    Raises:
        ValueError: there is no key, or one that cannot be used.
    """
    blocks = PEM_KEY.findall(content) or [content]  # Without any key, the parser says what is wrong.
    try:
        return [_load_key(block) for block in blocks]
    except TypeError:
        raise ValueError(f"{file.name} is encrypted; `openssl pkey -in {file} -out FILE` decrypts it") from None
    except UnsupportedAlgorithm as error:
        raise ValueError(f"{file.name} has a key type that TLS does not support") from error


def own_key(pair: KeyPairFiles) -> Key:
    """The private key of ``pair``. A new one is created and saved if it is missing or corrupt."""
    with suppress(FileNotFoundError, ValueError):
        return read_keys(pair)[0]
    key = new_key()
    replace_file(pair.key, key_pem(key))
    return key


@lru_cache(maxsize=16)  # Checking an RSA key takes 50 ms.
def _load_key(content: bytes) -> Key:
    key = serialization.load_pem_private_key(content, password=None)
    if not isinstance(key, _SupportedKey):
        raise UnsupportedAlgorithm(type(key).__name__)
    return key

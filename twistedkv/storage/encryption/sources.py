"""Reads the keys from ``--encryption-key-file`` or ``--encryption-key-command``."""

from base64 import b64decode
from threading import Event
from typing import Final

from twistedkv.config.options import Config
from twistedkv.storage.backend import BackendError
from twistedkv.storage.keyring import KEY_BYTES, Keyring
from twistedkv.storage.sql.passwords import run_password_command

_MAX_BYTES: Final = 1 << 16
_MAKE: Final = "`openssl rand -base64 32` prints a new key"


class KeysUnavailableError(BackendError):
    """The file with the keys cannot be read, or their command has failed. A later attempt may succeed."""


def keyring_of(config: Config) -> Keyring | None:
    """Read the keys that the configuration names; see :func:`read_keyring`."""
    return read_keyring(config.encryption_key_file, config.encryption_key_command)


def read_keyring(file: str, command: str) -> Keyring | None:
    """The keys in a file or in the output of a command; None if both are empty. Blocks.

    Raises:
        BackendError: there are no valid keys. The message quotes nothing of the content.
    """
    if not (file or command):
        return None
    if file and command:
        raise BackendError("use only one of --encryption-key-file and --encryption-key-command")
    source = file or "the output of --encryption-key-command"
    try:
        if command:
            text = run_password_command(command, Event(), is_one_line=False)
        else:
            with open(file, "rb") as opened:
                text = opened.read(_MAX_BYTES).decode("latin-1")
    except OSError as error:
        raise KeysUnavailableError(f"cannot read the encryption key in {file}: {error.strerror}") from error
    except ValueError as error:
        raise KeysUnavailableError(
            f"--encryption-key-command {error}; run it yourself, and note that it gets no shell"
        ) from None
    return Keyring(_parse_keys(text, source), source)


def _parse_keys(text: str, source: str) -> list[bytes]:
    keys = []
    # The method splitlines() would also split inside some UTF-8 characters.
    for number, line in enumerate(text.split("\n"), 1):
        without_comment, _, _ = line.partition("#")
        word = without_comment.strip()
        if not word:
            continue
        key = _decode_key(word)
        if key is None:
            raise BackendError(f"line {number} of {source} is not a key of 32 bytes in Base64 or hex; {_MAKE}")
        keys.append(key)
    if not keys:
        raise BackendError(f"{source} has no encryption key; {_MAKE}")
    return keys


def _decode_key(word: str) -> bytes | None:
    try:
        key = bytes.fromhex(word) if len(word) == 2 * KEY_BYTES else b64decode(word, validate=True)
    except ValueError:
        return None
    return key if len(key) == KEY_BYTES else None

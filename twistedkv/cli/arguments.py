"""Arguments and options that several commands share."""

import re
from collections.abc import Callable, Sequence
from functools import wraps
from typing import Any, Final

import click

from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.options import ANY_PATH

prefix_option: Final = click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
from_key_option: Final = click.option("--from-key", is_flag=True, help="Select KEY and all keys after it.")
partial_name_option: Final = click.option(
    "--partial-name", is_flag=True, help="Accept a prefix that ends within a name, such as shop for shop/ and shop-eu/."
)
prev_kv_option: Final = click.option("--prev-kv", is_flag=True, help="Also print the previous key and value.")
message_option: Final = click.option(
    "-m", "--message", type=key_bytes, default="", metavar="TEXT", help="Reason for the change, kept in the history."
)
revision_option: Final = click.option(
    "--rev", "revision", type=int, default=0, metavar="REVISION", help="Read the data as of this revision."
)
separator_option: Final = click.option("--separator", default="/", show_default=True, help="Separator of key levels.")
consistency_option: Final = click.option(
    "--consistency", default="l", show_default=True, metavar="l|s", help="Linearizable (l) or serializable (s) read."
)
storage_option: Final = click.option(
    "--storage",
    metavar="URL",
    type=ANY_PATH,
    default="",
    help="Database URL of the member, if the database is not in its data directory.",
)
password_command_option: Final = click.option(
    "--storage-password-command", metavar="COMMAND", default="", help="Command that prints the database's password."
)
log_in_storage_option: Final = click.option(
    "--log-in-storage", is_flag=True, help="Create the write-ahead log in the database of --storage, too."
)
ignored_timeout_option: Final = click.option(
    "--timeout",
    metavar="DURATION",
    expose_value=False,
    help="Ignored; the command fails immediately if a file is in use.",
)
no_arguments: Final = click.argument(
    "arguments", nargs=-1, metavar="", expose_value=False, callback=lambda _, __, words: refuse_extra(words or ())
)
"""Refuses the arguments that some commands of etcdctl ignore."""

# Arguments with these metavars are paths. An SQLite URL contains a path, too.
_WITH_PATHS: Final = ("FILE", "LOCATION", "URL", "FROM TO")
_HEX: Final = re.compile(r"[0-9a-fA-F]+", re.ASCII)
_MAX_ID: Final = (1 << 64) - 1


def key_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that pass ``encryption_key_file`` and ``encryption_key_command`` to a command."""
    for name, metavar, text in (("command", "COMMAND", "Command that prints"), ("file", "PATH", "File with")):
        command = click.option(
            f"--encryption-key-{name}",
            metavar=metavar,
            type=ANY_PATH if metavar == "PATH" else str,
            default="",
            help=f"{text} the keys for encryption at rest.",
        )(command)
    return command


def exact_arguments(
    metavar: str, usage_error: str, status: int = ExitStatus.BAD_ARGUMENTS
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Pass a command exactly the arguments that ``metavar`` names.

    Args:
        usage_error: etcdctl's error text for a wrong number of arguments. That number replaces ``{}``.
        status: etcdctl's exit status for that error.
    """

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @click.argument("arguments", nargs=-1, metavar=metavar, type=ANY_PATH if metavar in _WITH_PATHS else str)
        @wraps(command)
        def checked(arguments: tuple[str, ...], **options: Any) -> None:
            if len(arguments) != len(metavar.split()):
                raise CommandError(usage_error.format(len(arguments)), status)
            command(*arguments, **options)

        return checked

    return decorate


def refuse_extra(words: Sequence[str], advice: str = "this command takes only options") -> None:
    """Refuse extra arguments, which etcdctl ignores. They are not shown, because they may be part of a secret."""
    if words:
        raise CommandError("too many arguments", ExitStatus.BAD_ARGUMENTS, advice)


def parse_hex_id(text: str) -> int:
    """Parse an ID in hexadecimal digits.

    Raises:
        ValueError: with the text of Go's ``strconv.ParseUint``.
    """
    if _HEX.fullmatch(text) is None:
        raise ValueError(f'strconv.ParseUint: parsing "{text}": invalid syntax')
    number = int(text, 16)
    if number > _MAX_ID:
        raise ValueError(f'strconv.ParseUint: parsing "{text}": value out of range')
    return number

"""Arguments and options that several commands share."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import wraps
from typing import Any, Final

import click

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.options import ANY_PATH

prefix_option: Final = click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
from_key_option: Final = click.option("--from-key", is_flag=True, help="Select KEY and all keys after it.")
prev_kv_option: Final = click.option("--prev-kv", is_flag=True, help="Also print the previous key and value.")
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
ignored_arguments: Final = click.argument(
    "arguments", nargs=-1, metavar="", expose_value=False, callback=lambda _, __, words: warn_of_ignored(words or ())
)
"""For a command that accepts any arguments and ignores them, as some of etcdctl's do."""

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


def warn_of_ignored(words: Sequence[str], after: str = "") -> None:
    """Warn of extra arguments, which etcdctl ignores, too. They are not shown, because they may be part of a secret.

    Args:
        after: the name of the last argument that is used, if there is one.
    """
    if words and not click.get_current_context().resilient_parsing:  # Otherwise the shell is completing a word.
        from twistedkv.text.plurals import counted  # seldom needed

        advice = f" after {after}; put quotes around text with spaces" if after else "; this command takes only options"
        with suppress(OSError):
            click.echo(f"Warning: ignoring {counted(len(words), 'argument')}{advice}", err=True)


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

"""Extends :mod:`twistedkv.client.config` for commands, with prompts, exit statuses, and saving profiles."""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Final

import click

from twistedkv.cli.encoding import input_text
from twistedkv.cli.failures import BAD_FORMAT, CommandError, ExitStatus
from twistedkv.cli.options import FORMATS, GlobalSettings, print_settings
from twistedkv.client.config import profiles as client_profiles
from twistedkv.client.config import target as client_target
from twistedkv.client.config.options import SetupError
from twistedkv.client.config.profiles import ProfileStore, profiles_file

DEFAULT_ENDPOINT: Final = client_target.DEFAULT_ENDPOINT
_STATUSES: Final = {
    "setting": ExitStatus.BAD_ARGUMENTS,
    "endpoints": ExitStatus.BAD_CONNECTION,
    "file": ExitStatus.IO,
    "command": ExitStatus.ERROR,
}


@contextmanager
def _with_status() -> Iterator[None]:
    try:
        yield
    except SetupError as error:
        raise CommandError(str(error), _STATUSES[error.about]) from None


load_profiles = _with_status()(client_profiles.load_profiles)
get_profile = _with_status()(ProfileStore.get)
ask_password_command = _with_status()(client_profiles.ask_password_command)


class CommandTarget(client_target.ConnectionTarget):
    """The servers and credentials of a command."""

    @classmethod
    def of(cls, settings: GlobalSettings) -> CommandTarget:
        """The target that the options specify, or else the profile. Prompts for a missing password."""
        if settings.write_out not in FORMATS:
            raise CommandError(BAD_FORMAT, ExitStatus.BAD_FEATURE)
        # An empty --endpoints must not be replaced by the profile's endpoints.
        if settings.endpoints or "endpoints" not in settings.given:
            fill_in(settings)
        with _with_status():
            return cls.find(settings, _prompt_for_password)


def fill_in(settings: GlobalSettings) -> None:
    """Complete the connection settings that the user has left open, and print them for ``--debug``."""
    if not settings.is_complete:
        with _with_status():
            client_target.fill_in(settings)
        if settings.debug:
            print_settings(settings)


def lacks_password(settings: GlobalSettings) -> bool:
    """Whether the options name a user, but no password."""
    return bool(settings.user) and ":" not in settings.user and settings.password is None


def password_in(line: bytes) -> str:
    """The password in a line of standard input: all of it but the line break."""
    return input_text(line.rstrip(b"\r\n"))


def piped_password(read_line: Callable[[], bytes]) -> str | None:
    """The next line of standard input, as in etcdctl; None if there is a terminal to prompt on."""
    if not sys.stdin.isatty():
        try:
            # If this succeeds, there is a terminal, although standard input is redirected.
            os.close(os.open(os.ctermid(), os.O_RDWR))
        except OSError, AttributeError:  # Windows lacks os.ctermid.
            return password_in(read_line())
    return None


def _prompt_for_password() -> str:
    from twistedkv.cli.terminal import prompting  # seldom needed

    with prompting():
        password = piped_password(sys.stdin.buffer.readline)
        return str(click.prompt("Password", hide_input=True, err=True)) if password is None else password


def save_profiles(profiles: ProfileStore) -> None:
    from twistedkv.cli.files import open_output  # slow to import

    path = profiles_file()
    defaults = asdict(client_profiles.Profile())
    saved = {
        name: {key: value for key, value in asdict(profile).items() if value != defaults[key]}
        for name, profile in profiles.saved.items()
    }
    text = json.dumps({"current": profiles.current, "profiles": saved}, indent=2) + "\n"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open_output(str(path)) as file:
            file.write(text.encode())
    except OSError as error:
        raise CommandError(f"cannot save the profile in {path}: {error.strerror}", ExitStatus.IO) from None

"""Lets the commands for a member's files and database read the member's variables and configuration file."""

import os
from collections.abc import Callable, Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from twistedkv.cli.failures import CommandError, ExitStatus, as_command_error
from twistedkv.cli.options import ANY_PATH
from twistedkv.files import layout

if TYPE_CHECKING:
    from twistedkv.config.sources import RawSetting

KEY_OPTIONS: Final = ("encryption-key-file", "encryption-key-command")
STORAGE_OPTIONS: Final = ("storage", "storage-password-command", "log-in-storage")

_PREFIXES: Final = ("TWISTEDKV_", "ETCD_")
_AWS_LOGINS: Final = ("AWS_ACCESS_KEY_ID", "AWS_PROFILE")
# These are keys in the `meta` of the click context.
_SETTINGS: Final = "twistedkv.member_settings"
_TAKEN: Final = "twistedkv.taken_settings"
_FILE: Final = "twistedkv.config_file"

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


def member_options(*flags: str, only_with: str = "") -> Decorator:
    """Add ``--config-file``, and fill the options in ``flags`` from the member's settings unless they are given.

    Args:
        only_with: an option without which the command does not need the member's settings, and does not read them.
    """

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @click.option(
            "--config-file",
            metavar="PATH",
            type=ANY_PATH,
            default="",
            help="The member's configuration file. Unset options are read from it and from the member's environment "
            f"variables.  [default: {layout.CONFIG_FILE}, if it is readable]",
        )
        @wraps(command)
        def with_settings(*arguments: Any, config_file: str, **options: Any) -> Any:
            if only_with and not options[_name(only_with)]:
                return command(*arguments, **options)
            meta, config_file = click.get_current_context().meta, config_file or use_installed_member()
            meta[_FILE], meta[_SETTINGS] = config_file, _read_settings(config_file)
            meta[_TAKEN] = _applicable(flags, options)
            taken = {_name(flag): _value(flag, raw) for flag, raw in meta[_TAKEN].items()}
            return command(*arguments, **options | taken)

        return with_settings

    return decorate


def member_settings() -> Mapping[str, RawSetting]:
    """All options in the member's variables and file, by flag."""
    settings: Mapping[str, RawSetting] = click.get_current_context().meta.get(_SETTINGS, {})
    return settings


def taken_settings() -> Mapping[str, RawSetting]:
    """The subset of :func:`member_settings` that the command has received as options."""
    settings: Mapping[str, RawSetting] = click.get_current_context().meta.get(_TAKEN, {})
    return settings


def config_file() -> str:
    """The value of ``--config-file``."""
    return str(click.get_current_context().meta.get(_FILE, ""))


def show_taken_settings() -> None:
    """Say which settings decide where the command writes. Their values may be secret."""
    if sources := [setting.source for setting in taken_settings().values()]:
        click.echo(f"Using {', '.join(sources)}", err=True)


def with_member_login(url: str, password_command: str) -> tuple[str, str]:
    """A database's URL and password command, completed from the member's settings if the database is the member's."""
    from twistedkv.app.data.urls import canonical_storage, shown_storage  # slow to import

    settings = member_settings()
    if "storage" not in settings or canonical_storage(settings["storage"].text) != canonical_storage(url):
        return url, password_command
    if not password_command and "storage-password-command" in settings:
        password_command = settings["storage-password-command"].text
    own = settings["storage"].text
    try:
        return own if shown_storage(own).url == url else url, password_command
    except ValueError:  # Opening the database will report what is wrong with the URL.
        return url, password_command


def use_installed_member() -> str:
    """After ``tkv setup``, give root the variables for the bucket, and return the member's configuration file."""
    if not os.access(layout.CONFIG_FILE, os.R_OK) or any(name.startswith(_PREFIXES) for name in os.environ):
        return ""
    if os.access(layout.S3_VARIABLES_FILE, os.R_OK) and os.environ.keys().isdisjoint(_AWS_LOGINS):
        from twistedkv.files.environment import parse_environment  # slow to import

        with as_command_error(ValueError, text=f"{layout.S3_VARIABLES_FILE}: {{}}"):
            for name, text in parse_environment(layout.S3_VARIABLES_FILE.read_bytes()).items():
                os.environ.setdefault(name, text)
    return str(layout.CONFIG_FILE)


def _read_settings(config_file: str) -> dict[str, RawSetting]:
    if not config_file and not any(name.startswith(_PREFIXES) for name in os.environ):
        return {}
    from twistedkv.config.files import read_file  # slow to import
    from twistedkv.config.load import KNOWN
    from twistedkv.config.sources import ConfigError, gather

    try:
        settings = gather(KNOWN, {"config-file": config_file} if config_file else {}, os.environ, read_file)
    except ConfigError as error:
        raise CommandError(str(error), ExitStatus.BAD_ARGUMENTS) from error
    return {flag: setting for flag, setting in settings.items() if setting.text}


def _applicable(flags: tuple[str, ...], options: Mapping[str, Any]) -> dict[str, RawSetting]:
    """The member's settings for the options that are not on the command line.

    Related options are left out together: a given key option overrides both key settings, and a different ``--storage``
    overrides all storage settings.
    """
    source_of = click.get_current_context().get_parameter_source
    settings = member_settings()
    left_out = {flag for flag in flags if source_of(_name(flag)) is ParameterSource.COMMANDLINE}
    if left_out.intersection(KEY_OPTIONS):
        left_out.update(KEY_OPTIONS)
    if "storage" in left_out and "storage" in settings and options["storage"] != settings["storage"].text:
        left_out.update(STORAGE_OPTIONS)
    return {flag: settings[flag] for flag in flags if flag in settings and flag not in left_out}


def _name(flag: str) -> str:
    return flag.replace("-", "_")


def _value(flag: str, setting: RawSetting) -> str | bool:
    if flag != "log-in-storage":
        return setting.text
    from twistedkv.config.types import BOOL

    try:
        return bool(BOOL.parse(setting.text))
    except ValueError:
        raise CommandError(f"{setting.source} must be true or false", ExitStatus.BAD_ARGUMENTS) from None

"""A member inside an application: ``embed.member(data_dir="/var/lib/mine")`` is a Twisted service."""

from collections.abc import Iterable, Mapping
from inspect import Parameter, Signature
from os import PathLike
from typing import Final

from twisted.logger import Logger

from twistedkv.app.service import MemberService, use_monotonic_time
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import OPTION_OF_FIELD
from twistedkv.config.sources import FILE_FLAGS, nearest
from twistedkv.config.types import DURATION, DURATION_OR_ZERO

__all__ = ["member", "use_monotonic_time"]

Value = str | int | float | PathLike[str] | Iterable[str | PathLike[str]]

# Flags by argument name: all names in the documentation, and those of Config's fields, which end in their unit, such as
# heartbeat_interval_ms.
_FLAGS = {name.replace("-", "_"): name for option in KNOWN.values() for name in option.names}
_FLAGS |= {name.replace("-", "_"): name for name in FILE_FLAGS}
_FLAGS |= {name: option.flag for name, option in OPTION_OF_FIELD.items()}
# These only configure the log of a standalone server.
_LOG_FLAGS: Final = {"log-level", "log-outputs", "log-format", "enable-log-rotation", "log-rotation-config-json"}
_DURATIONS = {name for option in KNOWN.values() if option.kind in (DURATION, DURATION_OR_ZERO) for name in option.names}

_log = Logger()


def member(reactor: object = None, **options: Value | None) -> MemberService:
    """Create a member that starts and stops with the application.

    The service's ``when_ready()`` and ``when_failed()`` report its state. It has its own files, ports and threads, and
    changes nothing else in the process. It ignores environment variables.

    ``help(embed.member)`` lists the options with their defaults. Where a name in that list ends in ``_s`` or ``_ms``,
    you can omit that suffix. A number for ``election_timeout`` means milliseconds, and a number for
    ``auto_compaction_retention`` means hours.

    Args:
        reactor: by default, the installed reactor.
        options: those that ``tkv help configuration`` lists, with ``_`` instead of ``-``. A list becomes
            comma-separated values, a dictionary ``name=value`` pairs, and None selects the default. A number has its
            unit from the command line, such as milliseconds for ``heartbeat_interval``; for other durations it means
            seconds. Log options have no effect, because the application's observers receive what the member logs.

    Raises:
        ConfigError: an option has an invalid value.
        TypeError: there is no such option, or it is passed under two names.
    """
    if reactor is None:
        from twisted.internet import reactor  # noqa: TID251 - the application has chosen it
    flags: dict[str, str] = {}
    for name, value in options.items():
        if name not in _FLAGS:
            raise TypeError(f"member() has no option {name!r}{nearest(_FLAGS, name, '')}")
        flag = _FLAGS[name]
        if flag in flags:
            raise TypeError(f"member() got --{flag} under two names, one of them {name!r}")
        if value is not None:
            flags[flag] = _text(value, flag)
        if flag in _LOG_FLAGS and value is not None:
            _log.warn("{name} has no effect: the application configures its log observers itself", name=name)
    return MemberService(load_config(flags, {}), reactor)


def _text(value: Value, flag: str) -> str:
    """Format a value as on the command line."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float) and flag in _DURATIONS:
        return f"{value}s"
    if isinstance(value, Mapping):
        value = [f"{name}={_text(setting, flag)}" for name, setting in value.items()]
    if isinstance(value, Iterable) and not isinstance(value, str | PathLike):
        return ",".join(map(str, value))
    return str(value)


# help() and editors show this signature.
member.__signature__ = Signature(  # type: ignore[attr-defined]
    [
        Parameter("reactor", Parameter.POSITIONAL_OR_KEYWORD, default=None),
        *(
            Parameter(name, Parameter.KEYWORD_ONLY, default=option.default or option.default_note)
            for name, option in OPTION_OF_FIELD.items()
        ),
    ],
    return_annotation=MemberService,
)

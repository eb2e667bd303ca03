"""Sends the clients that have no URLs to a test server, also those that exist already."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Final, Protocol
from weakref import WeakSet

from twistedkv.client.config.options import PREFIXES


@dataclass(frozen=True, slots=True)
class Redirection:
    """A test server's URL and files, under the names of the options of ``tkv``."""

    endpoints: str
    cacert: str
    cert: str
    key: str


class RedirectionObserver(Protocol):
    def redirection_changed(self) -> None:
        """Called in any thread, after a redirection has begun or ended."""


OBSERVERS: Final[WeakSet[RedirectionObserver]] = WeakSet()
_active: Final[list[Redirection]] = []


def current_redirection() -> Redirection | None:
    """Return the innermost active redirection, if there is one."""
    return next(reversed(_active), None)


@contextmanager
def redirected(redirection: Redirection) -> Iterator[None]:
    """Redirect the clients of this process, and through the environment those of new subprocesses."""
    variables = {PREFIXES[0] + name.upper(): value for name, value in asdict(redirection).items() if value}
    saved = _replace_variables(variables)
    _active.append(redirection)
    try:
        _notify()
        yield
    finally:
        _active.pop()
        _replace_variables(saved)
        _notify()


def _replace_variables(variables: dict[str, str]) -> dict[str, str]:
    """Replace all variables of ``tkv``, and return the previous ones."""
    previous = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(PREFIXES)}
    os.environ.update(variables)
    return previous


def _notify() -> None:
    for observer in list(OBSERVERS):
        observer.redirection_changed()

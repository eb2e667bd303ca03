"""Lets the reactor serve a socket without entering a logging context.

The context only gives a prefix to the lines of Twisted's legacy log, which a member does not use. Entering it takes
eight calls for each event, and a write in a cluster causes two or three events on every member.
"""

from typing import Any

from twisted.logger import Logger

_log = Logger()


def skip_log_contexts(reactor: Any) -> None:
    """Replace the ``doIteration`` of Twisted's reactor for epoll. Does nothing to any other reactor."""
    has_names = all(hasattr(reactor, name) for name in ("_poller", "_selectables", "_doReadOrWrite"))
    if type(reactor).__name__ != "EPollReactor" or not has_names:
        return
    selectables, serve = reactor._selectables, reactor._doReadOrWrite

    def iterate(timeout_s: float | None) -> None:
        for descriptor, event in reactor._poller.poll(-1 if timeout_s is None else timeout_s, len(selectables)):
            if descriptor in selectables:  # Otherwise it was closed while another one was served.
                try:
                    serve(selectables[descriptor], descriptor, event)
                except Exception:
                    _log.failure("cannot serve a socket")

    reactor.doIteration = iterate

"""The type of the reactor that is passed to everything with a clock, a socket or a thread."""

from twisted.internet.interfaces import (
    IReactorCore,
    IReactorFDSet,
    IReactorProcess,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
)


class Reactor(IReactorCore, IReactorFDSet, IReactorProcess, IReactorTCP, IReactorThreads, IReactorTime, IReactorUNIX):
    """What Twisted's reactors for Unix provide, as one interface for annotations."""

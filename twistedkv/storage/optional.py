"""How an optional method of a backend is declared and called.

It is declared once, in a protocol, with :func:`optional`. If the member can do the same with the required methods, the
body of the declaration is that default. :data:`twistedkv.storage.capabilities.OPTIONAL` lists all declarations.
"""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Concatenate, cast


class Exposes(Enum):
    """What an optional method or attribute reveals of the stored values. This decides how encryption wraps it."""

    NOTHING = auto()
    PAGE = auto()  # It returns a Page, whose values have to be decrypted.
    COLUMNS = auto()  # It returns KeyColumns, whose lengths include the overhead of encryption.
    PREVIOUS_ROWS = auto()  # It returns PreviousRows, whose lengths include the overhead of encryption.
    FOUND_ROWS = auto()  # It returns FoundRows, whose values have to be decrypted.
    ORIGINS = auto()  # It returns OriginRecords, whose data has to be decrypted.
    RAW_VALUES = auto()  # It exposes values in a way that cannot be wrapped, so an encrypted member uses the default.


def optional[Method: Callable[..., object]](exposes: Exposes) -> Callable[[Method], Method]:
    """Mark a method of a protocol as one that a backend may leave out."""

    def mark(method: Method) -> Method:
        vars(method)["exposes"] = exposes
        return method

    return mark


def overrides(instance: object, declared: Callable[..., object]) -> bool:
    """Whether ``instance`` has its own implementation of a method that a protocol declares."""
    found = getattr(instance, declared.__name__, None)
    is_inherited = getattr(found, "__func__", None) is declared  # A class may inherit from the protocol.
    return found is not None and not is_inherited


def method_of[Declarer, **Arguments, Result](
    instance: object, declared: Callable[Concatenate[Declarer, Arguments], Result]
) -> Callable[Arguments, Result]:
    """The method of ``instance`` with the name of ``declared``, or else the default in the body of ``declared``."""
    found = getattr(instance, declared.__name__, None) or partial(declared, cast(Declarer, instance))
    return cast(Callable[Arguments, Result], found)

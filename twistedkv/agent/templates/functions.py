"""The functions that a template can call."""

import os
from collections.abc import Callable, Sequence
from functools import lru_cache

from twistedkv.agent.errors import CommandError
from twistedkv.agent.messages import say
from twistedkv.agent.reads import text_of
from twistedkv.agent.templates.filters import given, written
from twistedkv.agent.templates.values import Text, Value, numeric_order, value_of
from twistedkv.client.discovery.instances import Instance, is_service_name, one_per_address
from twistedkv.keyspace.prefixes import PrefixOverlap, slash_advice
from twistedkv.text.printable import printable

Read = Callable[[bytes, bool], dict[bytes, bytes]]  # A blocking version of TrackedReads.read.
# Returns the passing instances of a service, or of all services for an empty name. It blocks.
Find = Callable[[str], Sequence[Instance]]


class TemplateFunctions:
    """The functions that a template can call. The sandbox hides attributes that begin with an underscore.

    The message of a CommandError is shown as it is. From the message of any other error, quoted values are removed.

    Attributes:
        values: the text values of the keys that the template has read.
    """

    def __init__(self, read: Read, find: Find) -> None:
        self._read = read
        self._find = find
        self._all: dict[str, list[Instance]] | None = None
        self.values: set[str] = set()

    def key(self, name: str, default: object = ...) -> object:
        """The value of a key."""
        key = _name(name).encode()
        found = self._read(key, False)
        return self._value(key, found[key]) if found else given(default, f"there is no key {printable(key)}")

    def keys(self, prefix: str) -> dict[str, object]:
        """The values of all keys with a prefix, by their names without it, in numeric order."""
        start = str(written(prefix)).encode()
        found = self._read(start, True)
        overlap = PrefixOverlap(start)
        overlap.add(found)
        if overlap.unintended is not None:
            _warn_once(slash_advice(start, overlap.unintended))
        names = {text_of(key, key[len(start) :]): key for key in found}
        return {Text(name): self._value(names[name], found[names[name]]) for name in sorted(names, key=numeric_order)}

    def service(self, name: str, tag: str = "") -> list[Instance]:
        """One instance of a service for each address, sorted. As in DNS, the case of its name does not matter.

        A name or tag that nothing can have is an error, because an empty list would take all servers out of the file.
        """
        spelled = _name(name)
        service = spelled.lower()
        if not is_service_name(service):
            raise ValueError(
                f"{spelled!r} cannot be the name of a service, which has letters, digits, _ and -; "
                "only passing instances are listed, and a tag is the second argument"
            )
        tag = str(tag) if isinstance(tag, Value) else tag
        if tag and not isinstance(tag, str):
            raise ValueError(f"{tag!r} cannot be a tag; give one tag, as text")
        found = self._find(service) if self._all is None else self._all.get(service, [])
        if "." in service and not found:  # Such a name cannot be registered, but its keys may have been put by hand.
            raise ValueError(f"there is no service {spelled!r}; for a tag, write service(NAME, tag=TAG), not TAG.NAME")
        return one_per_address(instance for instance in found if not tag or tag in instance.tags)

    def services(self) -> dict[str, list[Instance]]:
        """The instances of all services, by their names."""
        if self._all is None:
            self._all = {}
            for instance in self._find(""):
                self._all.setdefault(instance.service, []).append(instance)
        return {name: one_per_address(instances) for name, instances in self._all.items()}

    def env(self, name: str, default: object = ...) -> object:
        """The value of an environment variable."""
        value = os.environ.get(_name(name), default)
        if value is ...:
            raise LookupError(f"the environment variable {name!r} is not set")
        return Value(value) if isinstance(value, str) else value

    def _value(self, key: bytes, stored: bytes) -> object:
        value = value_of(key, stored)
        if isinstance(value, str):
            self.values.add(str(value))
        return value


@lru_cache(maxsize=64)
def _warn_once(text: str) -> None:
    """Print a warning only once, because with ``--watch`` a template is rendered again at each change."""
    say(f"Warning: {text}")


def _name(name: object) -> str:
    text = str(written(name))  # An undefined variable raises its error here.
    if not text:
        raise CommandError("the name of a key, service or variable is empty")
    return text

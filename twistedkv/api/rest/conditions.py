"""Entity tags, and the conditions ``If-Match`` and ``If-None-Match``. Source: RFC 9110 §8.8.3 and §13.

Unlike in the RFC, ``If-Match`` also takes weak tags. Proxies that compress add ``W/``, and the tag still names exactly
one state of the keys.
"""

import re
from typing import Final, NamedTuple

from twistedkv.api.rest.problems import ProblemError, ProblemKind, invalid, quoted

ABSENT: Final = "0"  # The tag of a key that does not exist. In If-None-Match, it only matches for a long poll.
ANY: Final = "*"
MAX_TAGS: Final = 32  # The maximum number of tags in one header field.

# A tag without quotes is accepted, because a shell removes them so easily.
_ELEMENT: Final = re.compile(r'[ \t]*+(?:(?:W/)?"(?P<tag>[^"]*+)"|(?P<bare>[^\s",]*+))[ \t]*+(?:,|\Z)')


class Preconditions(NamedTuple):
    """The entity tags of ``If-Match`` and ``If-None-Match``, without quotes; None if the request lacks the field."""

    match: tuple[str, ...] | None = None
    none_match: tuple[str, ...] | None = None

    def check_match(self, tag: str) -> None:
        """Raise a ProblemError unless the state with this tag passes ``If-Match``."""
        if self.match is None:
            return
        if not self.match and tag != ABSENT:
            raise ProblemError(
                ProblemKind.PRECONDITION_FAILED, "If-Match is empty. Send the ETag of a response.", [etag(tag)]
            )
        if tag not in self.match and (tag == ABSENT or ANY not in self.match):
            raise precondition_failed(tag)

    def check_change(self, tag: str) -> None:
        """Raise a ProblemError unless the state with this tag may be changed."""
        self.check_match(tag)
        if tag != ABSENT and self.is_known(tag):
            raise precondition_failed(tag)

    def is_known(self, tag: str) -> bool:
        """Whether ``If-None-Match`` names the state with this tag."""
        known = self.none_match or ()
        return tag in known or (tag != ABSENT and ANY in known)

    def is_unchanged(self, tag: str) -> bool:
        """Whether a long poll keeps waiting in the state with this tag.

        In ``If-None-Match``, ``*`` and :data:`ABSENT` count only if there is no other tag.
        """
        if tag != ABSENT and tag in (self.none_match or ()):
            return True
        return self.none_match == ((ABSENT,) if tag == ABSENT else (ANY,))


NO_CONDITIONS: Final = Preconditions()


def parse_conditions(match: str | None, none_match: str | None) -> Preconditions:
    """Parse ``If-Match`` and ``If-None-Match``. Raises a ProblemError if one is malformed."""
    if match is None and none_match is None:
        return NO_CONDITIONS
    return Preconditions(
        None if match is None else _tags("If-Match", match),
        None if none_match is None else _tags("If-None-Match", none_match),
    )


def etag(tag: str) -> tuple[bytes, bytes]:
    """The header field for a tag."""
    return b"ETag", f'"{tag}"'.encode("ascii")


def precondition_failed(tag: str) -> ProblemError:
    """The error for a request whose conditions do not hold in the state with this tag."""
    if tag == ABSENT:
        detail = "The key does not exist, or has expired. A PUT with If-None-Match: * instead of If-Match creates it."
        return ProblemError(ProblemKind.PRECONDITION_FAILED, detail)
    detail = f'The condition does not hold, because the ETag is now "{tag}". Read again, and then decide.'
    return ProblemError(ProblemKind.PRECONDITION_FAILED, detail, [etag(tag)])


def _tags(name: str, value: str) -> tuple[str, ...]:
    tags: list[str] = []
    position = 0
    while position < len(value):
        element = _ELEMENT.match(value, position)
        if element is None or len(tags) == MAX_TAGS:
            raise invalid(f'{name} must be * or up to {MAX_TAGS} ETags such as "7", not {quoted(value)}.')
        position = element.end()
        tag = element["tag"] or element["bare"] or ""
        # The * was quoted by mistake. As a tag that matches nothing, it would let a lock be overwritten.
        if tag.strip("'") == ANY:
            tag = ANY
        if tag:
            tags.append(tag)
    return tuple(tags)

"""Finds the revision that a request asks for by ``rev`` or ``at``."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from twistedkv.api.rest.exchange import RestExchange
from twistedkv.api.rest.problems import ProblemError, ProblemKind, invalid, quoted
from twistedkv.api.rest.requests import RestRequest
from twistedkv.api.services.history import UndatedError
from twistedkv.keyspace.timeparse import FutureTimeError, parse_time
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.pb.methods import TIMES

_UNIX_TIME: Final = re.compile(r"[0-9]{9,11}")
# In a query, + is a space. So the + of an offset that the client has not escaped arrives as one.
_SPACE_FOR_PLUS: Final = re.compile(r"(?<=[0-9]) (?=[0-9]{2}(?::?[0-9]{2})?$)")


@dataclass(frozen=True, slots=True)
class RevisionResolver:
    """Turns points in time into revisions, by the times that this member has recorded.

    Args:
        wall_s: returns the wall-clock time in seconds since 1970.
    """

    wall_s: Callable[[], float]

    async def revision(self, exchange: RestExchange, request: RestRequest) -> int:
        """The revision of a request; 0 for the current one. The member must be up to date."""
        if not request.moment:
            return request.revision
        try:
            times = await exchange.ask(
                TIMES, TimesRequest(seconds=[self._second_of(request.moment)], serializable=True)
            )
        except UndatedError as error:
            raise ProblemError(ProblemKind.COMPACTED, f"Use rev instead of at: {error.reason}.") from None
        (revision,) = times.revisions
        if revision:
            return revision
        known = "This member has not recorded the times of its revisions. Use rev instead of at."
        if times.oldest_second:
            oldest = datetime.fromtimestamp(times.oldest_second, UTC)
            known = f"This member's history begins at {oldest:%Y-%m-%dT%H:%M:%SZ}. Ask for a later time."
        raise ProblemError(ProblemKind.COMPACTED, known)

    def _second_of(self, moment: str) -> int:
        now = datetime.fromtimestamp(self.wall_s(), UTC)
        if _UNIX_TIME.fullmatch(moment):
            moment = datetime.fromtimestamp(int(moment), UTC).isoformat()
        elif ":" in moment.rpartition(" ")[0]:
            moment = _SPACE_FOR_PLUS.sub("+", moment)
        try:
            return int(parse_time(moment, now, default_zone=UTC).timestamp())
        except FutureTimeError:
            detail = f"{quoted(moment)} is after this member's time, {now:%Y-%m-%dT%H:%M:%SZ}. Ask for an earlier one."
            raise ProblemError(ProblemKind.FUTURE_REVISION, detail) from None
        except ValueError:
            examples = "2026-12-17T14:00:00Z, 90m or 1797516000"
            raise invalid(f"The parameter at must be a time such as {examples}, not {quoted(moment)}.") from None

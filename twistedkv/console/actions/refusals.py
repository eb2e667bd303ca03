"""Says which folder a user may not read. The cluster's refusal names none."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from twistedkv.console.history.search import within
from twistedkv.console.permissions import readable_ranges
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import PermissionDeniedError, RPCError
from twistedkv.pb.keys import prefix_range
from twistedkv.text.printable import printable


async def naming_refused[T](session: ConsoleSession, lines: AsyncGenerator[T], *folders: bytes) -> AsyncGenerator[T]:
    """Yield the lines of a stream that reads these folders. If it is refused, the error names the folder."""
    try:
        async with aclosing(lines):
            async for line in lines:
                yield line
    except PermissionDeniedError as error:
        readable = await readable_ranges(session)
        for folder in folders:
            if folder and within(readable, folder) != [prefix_range(folder)]:
                text = f"you do not have permission to read all keys in {printable(folder)}; choose another folder"
                raise RPCError(error.code, text) from None
        raise

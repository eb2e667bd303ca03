"""Makes the same call to several servers, instead of to any one of them."""

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

from twistedkv.client.transport.endpoints import Endpoint
from twistedkv.errors import Code, KVError, RPCError

if TYPE_CHECKING:  # This module is slow to import.
    from twistedkv.client.transport.channel import Channel


type Answers[T] = list[tuple[Endpoint, T]]


async def ask_all[T](
    channel: Channel,
    endpoints: Iterable[Endpoint],
    ask: Callable[[Channel], Awaitable[T]],
    wait_for_ready: bool = True,
    timeout_s: float | None = None,
) -> tuple[Answers[T], Answers[KVError]]:
    """Call ``ask`` for several servers concurrently. Returns the results and the errors, in the order of endpoints.

    Args:
        wait_for_ready: see :class:`~twistedkv.client.transport.channel.Channel`.
        timeout_s: for everything together; None: each step has its own timeout.
    """
    from twisted.internet.defer import Deferred, DeferredList  # Twisted is slow to import.
    from twisted.python.failure import Failure

    async def ask_one(endpoint: Endpoint) -> T:
        async with channel.only(endpoint, wait_for_ready) as server:
            return await ask(server)

    def give_up(result: object, timeout_s: float) -> T:
        raise RPCError(Code.DEADLINE_EXCEEDED, f"no response within {timeout_s:g} s")

    asked = [(endpoint, Deferred.fromCoroutine(ask_one(endpoint))) for endpoint in endpoints]
    if timeout_s is not None:
        for _, answer in asked:
            answer.addTimeout(timeout_s, channel.reactor, give_up)
    # If the caller is cancelled, this cancels all calls, not only the one that is waited for.
    results = await DeferredList([answer for _, answer in asked], consumeErrors=True)
    answers: Answers[T] = []
    errors: Answers[KVError] = []
    for (endpoint, _), (_, result) in zip(asked, results, strict=True):
        if not isinstance(result, Failure):
            answers.append((endpoint, result))
        elif isinstance(result.value, KVError):
            errors.append((endpoint, result.value))
        else:
            result.raiseException()
    return answers, errors

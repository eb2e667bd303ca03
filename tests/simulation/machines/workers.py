"""Simulated threads, whose calls take as long as the device that they wait for."""

from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from tests.simulation.machines.clock import ProcessTime
from tests.simulation.machines.condition import Device
from twistedkv.server.persistence.worker import WorkerStoppedError

HANGING_S = 0.1  # The interval between two checks of a device that hangs.


class SimulatedWorker:
    """A :class:`~twistedkv.server.persistence.worker.StorageWorker` without a thread.

    Each call takes effect either at the start or at the end of its time, chosen randomly.

    Args:
        time: the reactor of the process.
        device: returns the current condition of what the calls wait for.
    """

    def __init__(self, time: ProcessTime, random: Random, device: Callable[[], Device]) -> None:
        self._time = time
        self._random = random
        self._device = device
        self._jobs: deque[_Job] = deque()
        self._is_running = False

    def start(self) -> None:
        """Accept calls."""
        self._is_running = True

    def run(self, blocking: Callable[..., Any], *args: Any, **named: Any) -> Deferred[Any]:
        """Make the call after all earlier ones."""
        if not self._is_running:
            return fail(WorkerStoppedError())
        job = _Job(partial(blocking, *args, **named))
        if self._time.dead:
            return job.outcome
        self._jobs.append(job)
        if len(self._jobs) == 1:
            self._begin()
        return job.outcome

    def stop(self) -> Deferred[None]:
        """Accept no more calls. The Deferred fires when the earlier ones are done."""
        stopped = self.run(lambda: None) if self._jobs and self._is_running else succeed(None)
        self._is_running = False
        return stopped

    def crash(self) -> None:
        """The process died: complete the current call or drop it, and drop all queued ones."""
        if self._jobs and not self._device().hangs and self._random.random() < 0.5:
            self._do(self._jobs[0])
        self._jobs.clear()

    def _begin(self) -> None:
        device = self._device()
        if not device.hangs and self._random.random() < 0.5:
            self._do(self._jobs[0])
        self._time.from_outside(device.delay_s * (0.5 + self._random.random()), self._end)

    def _end(self) -> None:
        if self._device().hangs:
            self._time.from_outside(HANGING_S, self._end)
            return
        job = self._jobs.popleft()
        self._do(job)
        if self._time.dead:
            return
        if self._jobs:
            self._begin()
        job.deliver()

    def _do(self, job: _Job) -> None:
        self._time.is_on_worker = True
        try:
            job.do()
        finally:
            self._time.is_on_worker = False


class _Job:
    """One call on the thread."""

    def __init__(self, call: Callable[[], Any]) -> None:
        self.outcome: Deferred[Any] = Deferred(self._cancel)
        self._call = call
        self._done = False
        self._cancelled = False
        self._result: Any = None

    def do(self) -> None:
        """Make the call, unless that was already done."""
        if self._done or self._cancelled:
            return
        self._done = True
        try:
            self._result = self._call()
        except BaseException:
            self._result = Failure()

    def deliver(self) -> None:
        """Return the result to the process."""
        if self._cancelled:
            return
        if isinstance(self._result, Failure):
            self.outcome.errback(self._result)
        else:
            self.outcome.callback(self._result)

    def _cancel(self, _: Deferred[Any]) -> None:
        self._cancelled = True

"""Answers probes while a member starts or repairs its database, so that no supervisor takes it for dead.

Only the metrics URLs are opened. Clients move on if a port is closed, but etcd's clients do not repeat a write that is
refused with a reason; see :class:`twistedkv.errors.NotServingError`.
"""

from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedkv.api.http.site import PlainEndpoints
from twistedkv.api.standby import RepairEndpoints, StartEndpoints
from twistedkv.app.hints import explain_port
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.repair.state import RepairState, RepairTracker
from twistedkv.protocols.rpc import CallObserver

CHECK_INTERVAL_S: Final = 0.25  # The time between two checks of the repair's state while the storage is being opened.
START_S: Final = 1.0  # A quicker start opens the port only when it serves clients, which scripts may wait for.

_log = Logger()


class ProbesService(Service):
    """Opens the metrics URLs during a repair or a slow start. Once the member serves, its own endpoints take over."""

    def __init__(self, repair: RepairTracker, ports: ClientPorts, observer: CallObserver, clock: IReactorTime) -> None:
        self._clock = clock
        self._repair = repair
        self._ports = ports
        self._observer = observer
        self._has_tried = False

    def startService(self) -> None:
        """Open the ports at once if the member has stopped for a repair."""
        super().startService()
        self._slow_start = self._clock.callLater(START_S, self._open_if_closed)
        self.open_if_repairing()

    def stopService(self) -> Deferred[Any]:
        """Close the ports."""
        super().stopService()
        if self._slow_start.active():
            self._slow_start.cancel()
        return self._ports.stop()

    def open_if_repairing(self) -> None:
        """Open the ports if a repair has begun. The repair goes on if they cannot be opened."""
        if not self.running or self._has_tried or self._repair.state is RepairState.HEALTHY:
            return
        self._has_tried = True
        self._serve(RepairEndpoints())

    def _open_if_closed(self) -> None:
        if not self._ports.is_monitored:
            self._serve(StartEndpoints())

    def _serve(self, endpoints: PlainEndpoints) -> None:
        try:
            self._ports.serve_monitoring(endpoints, self._observer)
        except CannotListenError as error:
            _log.warn("cannot answer probes yet: {reason}", reason=explain_port(error))

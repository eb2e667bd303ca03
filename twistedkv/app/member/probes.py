"""Answers probes while a member repairs its database, so that no supervisor takes it for dead and interrupts it.

Only the metrics URLs are opened. Clients move on if a port is closed, but etcd's clients do not repeat a write that is
refused with a reason; see :class:`twistedkv.errors.NotServingError`.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.logger import Logger

from twistedkv.api.standby import RepairEndpoints
from twistedkv.app.hints import explain_port
from twistedkv.app.member.ports import ClientPorts
from twistedkv.app.repair.state import RepairState, RepairTracker
from twistedkv.protocols.rpc import CallObserver

CHECK_INTERVAL_S: Final = 0.25  # The time between two checks of the repair's state while the storage is being opened.

_log = Logger()


class ProbesService(Service):
    """Opens the metrics URLs early during a repair. When the member serves again, its own endpoints take over."""

    def __init__(self, repair: RepairTracker, ports: ClientPorts, observer: CallObserver) -> None:
        self._repair = repair
        self._ports = ports
        self._observer = observer
        self._has_tried = False

    def startService(self) -> None:
        """Open the ports at once if the member has stopped for a repair."""
        super().startService()
        self.open_if_repairing()

    def stopService(self) -> Deferred[Any]:
        """Close the ports."""
        super().stopService()
        return self._ports.stop()

    def open_if_repairing(self) -> None:
        """Open the ports if a repair has begun. The repair goes on if they cannot be opened."""
        if not self.running or self._has_tried or self._repair.state is RepairState.HEALTHY:
            return
        self._has_tried = True
        try:
            self._ports.serve_monitoring(RepairEndpoints(), self._observer)
        except CannotListenError as error:
            _log.warn("healing: cannot answer probes: {reason}", reason=explain_port(error))

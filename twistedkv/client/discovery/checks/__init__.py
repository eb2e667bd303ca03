"""Health checks of registered instances: :class:`Check` describes one, and :class:`HealthMonitor` runs it periodically.

``healthcheck`` has the public description, whose URL ``targets`` parses, and ``monitor`` turns the results into a
status. A *probe* performs a check once, without blocking: ``tcpprobe``, ``httpprobe``, ``grpcprobe`` and
``commandprobe``. ``runners`` applies the limits that the checks of a process share, with the timers of ``timing``.
``outcomes`` has the errors and removes secrets from outputs, and ``tlscontexts`` loads the trusted certificates.

The package ``registration`` decides what that status means for an instance.
"""

from twistedkv.client.discovery.checks.healthcheck import Check
from twistedkv.client.discovery.checks.monitor import HealthMonitor, Monitor
from twistedkv.scheduling.threads import in_thread

__all__ = ["Check", "HealthMonitor", "Monitor", "in_thread"]

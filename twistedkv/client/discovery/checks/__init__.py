"""Health checks: :class:`Check` says what to check, and :class:`Health` does so again and again.

URLs and commands are checked by *probes*, which never block (``steps.py``), so one process can run hundreds of them.
What a verdict means for a registration is decided elsewhere.
"""

from twistedkv.client.discovery.checks.healthcheck import Check
from twistedkv.client.discovery.checks.monitor import Health
from twistedkv.client.discovery.checks.threads import in_thread

__all__ = ["Check", "Health", "in_thread"]

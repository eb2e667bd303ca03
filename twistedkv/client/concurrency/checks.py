"""The former name of :mod:`twistedkv.client.discovery.checks`."""

from twistedkv.client.discovery.checks import *  # noqa: F403
from twistedkv.client.discovery.checks import HealthMonitor as Health  # noqa: F401

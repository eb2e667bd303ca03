"""The former name of :mod:`twistedkv.agent.supervisor`."""

from twistedkv.agent.supervisor import *  # noqa: F403
from twistedkv.agent.supervisor import SignalForwarder as SignalInbox  # noqa: F401
from twistedkv.cli.services.options import signal_group_option as signal_group_option

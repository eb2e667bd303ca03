"""The former name of :mod:`twistedkv.agent.templates`."""

from twistedkv.agent.templates import *  # noqa: F403
from twistedkv.agent.templates import TemplateFunctions as Functions  # noqa: F401

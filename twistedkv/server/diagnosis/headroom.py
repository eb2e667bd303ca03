"""The former name of :mod:`twistedkv.config.memory`."""

from twistedkv.config.memory import free_memory_bytes

__all__ = ["free_memory_bytes"]

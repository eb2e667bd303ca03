"""The descriptor pool of the generated modules. :mod:`tools.protobuf` explains why we have our own."""

from google.protobuf.descriptor_pool import DescriptorPool

_POOL = DescriptorPool()


def Default() -> DescriptorPool:
    """Return the pool. The name is the one that generated code calls."""
    return _POOL

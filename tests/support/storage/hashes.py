"""HashKV in one call."""

from twistedkv.storage.backend import Backend
from twistedkv.storage.mvcc.hashkv import KVHash


def hash_kv(backend: Backend, revision: int, compacted: int, chunk: int = 1_000) -> int:
    """The hash of ``backend`` at main ``revision``, computed in steps of ``chunk`` rows."""
    hashing = KVHash(revision, compacted)
    while hashing.advance(backend, chunk):
        pass
    return hashing.value

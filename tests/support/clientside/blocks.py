"""The context managers of both clients, for the tests that cancel or interrupt each of them."""

from dataclasses import dataclass

from twistedkv.client import Instance

TTL_S = 600  # Nothing expires during a test.

# Each function gets a client of either kind, and a lease that outlives the block.
BLOCKS = {
    "lease": lambda kv, lease: kv.lease(TTL_S),
    "lock": lambda kv, lease: kv.lock("job", ttl_s=TTL_S),
    "lock with a lease": lambda kv, lease: kv.lock("job", lease),
    "free lock": lambda kv, lease: kv.lock("job", ttl_s=TTL_S, timeout_s=0),
    "free lock with a lease": lambda kv, lease: kv.lock("job", lease, timeout_s=0),
    "leading": lambda kv, lease: kv.leading("boss", "me", TTL_S),
    "registered key": lambda kv, lease: kv.register("workers/7", "here", TTL_S),
    "registered instance": lambda kv, lease: kv.register(Instance("web", "10.0.0.5:80"), ttl_s=TTL_S),
    "checked instance": lambda kv, lease: kv.register(Instance("web", "10.0.0.5:80"), ttl_s=TTL_S, check=_passes),
    "watch": lambda kv, lease: kv.watch(prefix="config/"),
    "mirror": lambda kv, lease: kv.mirror("config/"),
    "text mirror": lambda kv, lease: kv.mirror_text("config/"),
    "settings": lambda kv, lease: kv.mirror_settings("config/", _Settings),
    "catalog": lambda kv, lease: kv.catalog("web"),
}


@dataclass
class _Settings:
    size: int = 1


async def _passes():
    return True

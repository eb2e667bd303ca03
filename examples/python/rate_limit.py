"""A rate limit that several processes share. The counters of inactive users expire.

Run ``python rate_limit.py``.
"""

import time
from datetime import timedelta

from twistedkv.client import BlockingClient

kv = BlockingClient()


def is_allowed(user: str, limit: int) -> bool:
    """Count a request, and return whether the user is within the limit for this hour."""
    hour = str(int(time.time() // 3600))
    counts: dict[str, int] = kv.update_json(
        f"requests/{user}", lambda old: {hour: old.get(hour, 0) + 1}, default={}, ttl_s=timedelta(hours=1)
    )
    return counts[hour] <= limit


print([is_allowed("ada", limit=2) for _ in range(3)])  # [True, True, False]

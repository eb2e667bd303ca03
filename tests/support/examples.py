"""How many examples a property test gets."""

from typing import Any

from hypothesis import settings

_FUZZ_FACTOR = 5


def examples(seeded: int = 25, **others: Any) -> settings:
    """Settings with this many examples if they are the same in every run, and with more in ``make fuzz``."""
    return settings(max_examples=seeded if settings().derandomize else _FUZZ_FACTOR * seeded, **others)

"""Formats ages and other durations for people."""


def age_text(seconds: float) -> str:
    """A duration in whole units, rounded down: 45s, 1m, 90m, 5h or 3d. A negative duration is 0s."""
    whole_s = max(int(seconds), 0)
    for unit, unit_s in (("d", 86_400), ("h", 3600), ("m", 60)):
        if whole_s >= 2 * unit_s or whole_s == unit_s:
            return f"{whole_s // unit_s}{unit}"
    return f"{whole_s}s"

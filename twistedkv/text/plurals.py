"""Numbers with their nouns, for messages."""


def counted(count: int, noun: str) -> str:
    """Format a number with a noun whose plural ends in "s", such as ``1 key`` and ``1,000 keys``."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"

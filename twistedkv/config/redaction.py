"""Keeps the token of an invitation out of messages that repeat a wrong argument."""

from __future__ import annotations

import re
from typing import Final

TOKEN_PREFIX: Final = "tkv1"


def without_tokens(text: str) -> str:
    """``text`` with only the prefix of each token."""
    return re.sub(rf"{TOKEN_PREFIX}[\w-]{{20,}}(?:(?:\s|\\[rn])+[\w-]{{20,}})*", f"{TOKEN_PREFIX}...", text)

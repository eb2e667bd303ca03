"""Keeps passwords and the tokens of invitations out of messages that repeat a wrong argument."""

import re
from typing import Final

TOKEN_PREFIX: Final = "tkv1"

# A password may have any character that its user has not escaped, so it ends at the last @ before the next URL.
# Examples in messages have user:password.
_IN_AUTHORITY: Final = re.compile(r"(://(?!user:password@)[^\s:/]*:)(?:(?!://)\S)+@")
_IN_QUERY: Final = re.compile(r"([?&][\w.-]{0,40}(?:password|passwd|pwd|secret|token|key)=)[^\s&'\"]+", re.IGNORECASE)


def without_tokens(text: str) -> str:
    """``text`` with only the prefix of each token."""
    return re.sub(rf"{TOKEN_PREFIX}[\w-]{{20,}}(?:(?:\s|\\[rn])+[\w-]{{20,}})*", f"{TOKEN_PREFIX}...", text)


def without_secrets(text: str) -> str:
    """``text`` without tokens, and with ``***`` for the password of each URL."""
    return _IN_QUERY.sub(r"\1***", _IN_AUTHORITY.sub(r"\1***@", without_tokens(text)))

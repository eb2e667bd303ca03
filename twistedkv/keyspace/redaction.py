"""Guesses whether a value is a secret, so that it can be kept off the screen. This is no access control.

The console's page has the same rules in ``static/shared/secrets.js``. ``tests/support/security/secrecy.py`` has the
cases that both must pass.
"""

from __future__ import annotations

import re
from typing import Final

# The words that make a key a secret, however they are joined to it: "apikey", "tls/key", "ssh_keys".
_KINDS: Final = (
    "api|access|account|private|secret|signing|encryption|master|license|auth|hmac|jwt|ssh|tls|ssl|aws|stripe"
)
# No list has all vendors, so any other "x_key" is a secret too, unless it is a term of data models or an example.
_TERMS: Final = (
    "sort|primary|foreign|partition|shard|sharding|range|row|index|unique|composite|lookup|cache|routing|group|"
    "idempotency|object|map|lock|leader|election|label|topology|hot|shortcut|public|pub|publishable|per|by"
)
_EXAMPLES: Final = "a|my|the|some|other|another|new|old|first|last|next|start|end|test|example|sample|foo"
_STAGES: Final = r"live|test|prod|production|staging|dev|old|new|v?\d+"
# A name that ends with one of these is a setting about secrets, as in "password_min_length".
_PROPERTIES: Final = (
    "length|len|size|count|limit|ttl|lifetime|timeout|interval|expiry|expiration|expires[-_. ]in|(min|max)[-_. ]age|"
    "days|hours|minutes|seconds|attempts|retries|rounds|iterations|cost|algorithm|complexity|"
    "chars|characters|digits?|symbols?|uppercase|lowercase|enabled|disabled|required"
)

_WORD_START: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_SECRET_NAME: Final = re.compile(
    rf"passw(or)?d|passphrase|secret|credential|(api|access|private|signing|encryption)[-_. ]?key|\.key$"
    rf"|(^|[^a-z])(pass|pwd|dsn|tokens?|connection[-_. ]?strings?|({_KINDS})[-_. /]?keys?)([^a-z]|$)"
)
_NAMED_KEY: Final = re.compile(rf"[a-z0-9][-_. ]key([-_. ]({_STAGES}))?(/|$)")
# Only a word in the singular may be a folder: "passwords/" holds secrets, and "password/" may hold settings.
_SETTING: Final = re.compile(
    rf"((passw(or)?d|passphrase|secret|credential|token|key)s?[-_. ]|(password|token)/)"
    rf"([a-z]+[-_. /]){{0,3}}({_PROPERTIES})([-_. ]m?s)?$|(min|max)[-_. ]tokens$"
)
_HARMLESS_KEY: Final = re.compile(rf"((^|[^a-z])({_TERMS})|(^|/)({_EXAMPLES}))[-_. ]key")

_IS_SET: Final = r"""(?=\\?["']?[ \t]*[=:][ \t]*\\?["']?(?!(true|false|null)\b)[^\s"'\\,;&{\[])"""
_AFTER_KIND: Final = "|".join(f"(?<={kind}key)|(?<={kind}[-_.]key)" for kind in _KINDS.split("|"))
# For values in lower case. Each begins with plain text, which makes the search ten times as fast.
_SECRET_VALUES: Final = tuple(
    re.compile(pattern.encode())
    for pattern in (
        # A URL with a password. A password may contain a slash, but then it must not look like a port.
        r"""://[^\s/:"\[]*:([^\s/@"]+|(?!\d+[/,])[^\s:@"]+)@(?!sha256:)""",
        r"@(tcp|unix)\(",  # MySQL's driver for Go
        r"jdbc:oracle:\w+:\w+/",
        r"private key( block)?-----",
        # This matches connection strings, and fields of files.
        rf"pass(word|wd|phrase|(?<![a-z]pass)(?<!proxy_pass)){_IS_SET}",
        rf"pwd{_IS_SET}",
        rf"dsn{_IS_SET}",
        rf"secret{_IS_SET}",
        rf"token{_IS_SET}",
        rf"key(-data{_IS_SET}|{_IS_SET}({_AFTER_KIND}))",
        r"k_(live|test)_(?<=[sr]k_...._)\w{8}",  # Stripe
        r"gh[pousr]_[a-z0-9]{36}",  # GitHub
        r"bearer [\w.~+/-]{20}",
    )
)


def looks_secret(key: bytes, value: bytes) -> bool:
    """Whether the name of a key or its value suggests a secret. The time is linear in their lengths."""
    if _name_looks_secret(key.decode("latin-1")):
        return True
    lowered = value.lower()
    return any(pattern.search(lowered) for pattern in _SECRET_VALUES)


def _name_looks_secret(name: str) -> bool:
    words, is_setting = _SETTING.subn("/", _WORD_START.sub("_", name).lower())
    if _SECRET_NAME.search(words) or (not is_setting and _SECRET_NAME.search(name.lower())):
        return True
    return bool(_NAMED_KEY.search(_HARMLESS_KEY.sub("/", words)))

"""Types of option values: each parses a string and says what it expects.

Flags, environment and configuration file all deliver strings, so one parser per type is enough. Numbers, durations
and booleans that Go accepts mean the same as in Go, so that etcd's settings can be reused.
"""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from twistedkv.config.invitations import InvitationToken, parse_address
from twistedkv.config.urls import (
    is_host_name,
    parse_client_url,
    parse_cluster,
    parse_listen_urls,
    parse_origins,
    parse_urls,
)
from twistedkv.gocompat.durations import DURATION_UNITS_S, parse_duration_s, parse_whole_seconds
from twistedkv.gocompat.forms import parse_bool
from twistedkv.gocompat.sizes import parse_bytes

_INTEGER = re.compile(r"[+-]?([0-9](_?[0-9])*|0[xX](_?[0-9a-fA-F])+|0[oO](_?[0-7])+|0[bB](_?[01])+)")
# Matches a leading zero, which means octal in Go but is an error in Python.
_OCTAL = re.compile(r"^([+-]?)0(?=[0-9_])")

_CIPHERS = {
    f"TLS_{go}_WITH_{cipher}": openssl + short
    for go, openssl in (("ECDHE_ECDSA", "ECDHE-ECDSA-"), ("ECDHE_RSA", "ECDHE-RSA-"), ("RSA", ""))
    for cipher, short in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("AES_128_CBC_SHA", "AES128-SHA"),
        ("AES_128_CBC_SHA256", "AES128-SHA256"),
        ("AES_256_CBC_SHA", "AES256-SHA"),
    )
    if openssl or "CHACHA" not in cipher
}
# Suites that Go knows, but that cannot be chosen: those of TLS 1.3 are always on, and RC4 and 3DES are broken.
FIXED_CIPHERS = {
    *("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"),
    *(f"TLS_{go}_WITH_RC4_128_SHA" for go in ("ECDHE_ECDSA", "ECDHE_RSA", "RSA")),
    *(f"TLS_{go}_WITH_3DES_EDE_CBC_SHA" for go in ("ECDHE_RSA", "RSA")),
}


@dataclass(frozen=True, slots=True)
class ValueType[T]:
    """The type of an option's value."""

    metavar: str  # The placeholder in --help.
    expected: str  # This text completes the sentence "expected ...".
    parse: Callable[[str], T]  # This raises ValueError with the reason, which may be empty.
    is_secret: bool = False  # If this is set, error messages do not repeat the value.


class RetentionPolicy(NamedTuple):
    """Which backups are kept: the newest ones, and the last backup of each of a number of hours, days and weeks."""

    newest: int = 1
    hours: int = 0
    days: int = 0
    weeks: int = 0


def parse_backup_keep(text: str) -> RetentionPolicy:
    """Parse a list such as ``24`` or ``12,48h,7d,4w``."""
    periods_s = [DURATION_UNITS_S[unit] for unit in "hdw"]
    counts: dict[float | None, int] = {}  # By the period in seconds; 0 for the newest backups.
    for part in text.lower().split(","):
        match = re.fullmatch(r"0*([1-9][0-9]{0,6}) ?([a-z]*)", part.strip())
        if match is None:
            raise ValueError
        period_s = DURATION_UNITS_S.get(match[2]) if match[2] else 0
        if period_s in counts or period_s not in (0, *periods_s):
            raise ValueError
        counts[period_s] = int(match[1])
    return RetentionPolicy(counts.get(0, 1), *(counts.get(period_s, 0) for period_s in periods_s))


class LogRotation(NamedTuple):
    """When a log file is rotated automatically."""

    max_bytes: int
    max_files: int  # The number of rotated files to keep; 0 keeps all.
    max_age_s: int  # Older files are deleted at a rotation; 0 keeps all.
    ignored: tuple[str, ...]  # The settings that have no effect.


def parse_rotation(text: str) -> LogRotation:
    """Parse etcd's settings for log files: a JSON object with ``maxsize`` in MB, ``maxbackups`` and ``maxage``."""
    settings = json.loads(text)
    if not isinstance(settings, dict):
        raise ValueError
    max_mb, max_files = (settings.pop(key, 0) for key in ("maxsize", "maxbackups"))
    if not isinstance(max_mb, int) or not isinstance(max_files, int) or min(max_mb, max_files) < 0:
        raise ValueError("maxsize and maxbackups must be numbers")
    max_days = settings.pop("maxage") if type(settings.get("maxage")) is int else 0
    ignored = tuple(key for key, value in settings.items() if value)
    return LogRotation((max_mb or 100) << 20, max_files, max_days * 86_400, ignored)  # 100 MB is lumberjack's default.


def parse_size(text: str) -> int:
    """Parse a number of bytes: an integer as Go reads it, or a size with a unit."""
    value = parse_integer(text) if _INTEGER.fullmatch(text) else parse_bytes(text)
    if value < 0:
        raise ValueError
    return value


def parse_integer(text: str) -> int:
    """Parse an integer like Go's ``strconv.ParseInt`` with base 0: ``100000``, ``100_000``, ``0x64``, ``0144``."""
    if not _INTEGER.fullmatch(text) or len(text) > 80:
        raise ValueError
    return int(_OCTAL.sub(r"\g<1>0o", text), 0)


def parse_quota(text: str) -> int:
    """Parse a size like :func:`parse_size`, or a negative number."""
    value = parse_integer(text) if text.startswith("-") else parse_size(text)
    if not -(2**63) <= value < 2**63:
        raise ValueError
    return value


def parse_names(text: str) -> tuple[str, ...]:
    """Parse names separated by commas. An empty string means none."""
    names = tuple(name.strip() for name in text.split(",") if name.strip())
    if text and not names:
        raise ValueError
    return names


def parse_count(text: str) -> int:
    """Parse a decimal number that is not negative."""
    if not re.fullmatch(r"\+?[0-9]{1,18}", text):
        raise ValueError
    return int(text)


def parse_period_s(text: str) -> float:
    """Parse a duration, or a number of hours. Source: etcd ``server/embed/etcd.go``, parseCompactionRetention."""
    return parse_count(text) * 3600.0 if re.fullmatch(r"\+?[0-9]+", text) else parse_duration_s(text)


def parse_duration_or_zero_s(text: str) -> float:
    """Parse a duration. A negative one counts as 0, for the options that etcd uses only if they are above 0."""
    duration_s = parse_duration_s(text.removeprefix("-"))
    return 0.0 if text.startswith("-") else duration_s


def parse_seconds(text: str) -> int:
    """Parse a number of seconds, or a duration of whole seconds."""
    value = parse_whole_seconds(text, parse_integer)
    if not 0 <= value < 2**64:
        raise ValueError
    return value


def parse_domain(text: str) -> str:
    """Parse a DNS name, which may be empty. A final dot stays, because it turns off the search list."""
    if text and not is_host_name(text):
        raise ValueError
    return text


def parse_ciphers(text: str) -> str:
    """Parse Go's names of cipher suites, and return OpenSSL's for those that can be chosen."""
    names = [name for name in parse_names(text) if name not in FIXED_CIPHERS]
    if not _CIPHERS.keys() >= set(names):
        raise ValueError
    return ":".join(_CIPHERS[name] for name in names)


def parse_storage_url(text: str) -> str:
    """Remove quotes and blanks around the URL. Docker's ``--env-file``, for example, does not remove quotes."""
    text = text.strip()
    return text[1:-1].strip() if text[:1] in ("'", '"') and text[:1] == text[-1:] else text


def matching(pattern: str) -> Callable[[str], str]:
    """A parser that accepts what matches ``pattern``, and returns it unchanged."""

    def parse(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise ValueError
        return text

    return parse


def integer(metavar: str, unit: str, minimum: int, maximum: int) -> ValueType[int]:
    """An integer from ``minimum`` to ``maximum``, both inclusive."""

    def parse(text: str) -> int:
        value = parse_integer(text)
        if not minimum <= value <= maximum:
            raise ValueError
        return value

    return ValueType(metavar, f"a whole number of {unit} from {minimum} to {maximum}", parse)


def parse_percent(text: str) -> int:
    """Parse a percentage below 100, such as ``80`` or ``80%``."""
    return int(matching(r"[0-9]{1,2}")(text.removesuffix("%").strip()))


def milliseconds(maximum: int) -> ValueType[int]:
    """A number of milliseconds from 1 to ``maximum``, which can also be written as a duration."""

    def parse(text: str) -> int:
        value = parse_integer(text) if _INTEGER.fullmatch(text) else round(parse_duration_s(text) * 1000, 6)
        if not 1 <= value <= maximum or value % 1:
            raise ValueError
        return int(value)

    return ValueType("MS", f"a whole number of milliseconds from 1 to {maximum}", parse)


def choice[T](values: Mapping[str, T], *, any_case: bool = False) -> ValueType[T]:
    """One of the keys of ``values``, which are in lower case."""

    def parse(text: str) -> T:
        text = text.lower() if any_case else text
        if text not in values:
            raise ValueError
        return values[text]

    return ValueType("|".join(values), "one of " + ", ".join(values), parse)


_URL_EXPECTED = "comma-separated URLs such as https://127.0.0.1:2379"

TEXT = ValueType("TEXT", "any text", str)
# A member's name may be anything that --initial-cluster can contain.
NAME = ValueType(
    "NAME", "a name without commas, equals signs and spaces at its ends", matching(r"[^=,\s]+( +[^=,\s]+)*")
)
NAMES = ValueType("NAME,...", "comma-separated names", parse_names)
CIPHERS = ValueType("NAME,...", "cipher suites such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", parse_ciphers)
DOMAIN = ValueType("DOMAIN", "a domain such as example.com", parse_domain)
SRV_NAME = ValueType("NAME", "letters, digits and dashes", matching(r"[A-Za-z0-9_-]{0,32}"))
ROTATION = ValueType("JSON", 'settings such as {"maxsize": 100, "maxbackups": 3}', parse_rotation)
COMMAND = ValueType("COMMAND", "a program with its arguments", str, is_secret=True)
PATH = ValueType("PATH", "a path", str)
BACKUP_KEEP = ValueType("N,...", "a number of backups, or a list such as 24,7d,4w", parse_backup_keep)
ADDRESS = ValueType("HOST", "an IP address or a host name, such as 10.0.0.1", parse_address)
INVITATION = ValueType(
    "TOKEN|PATH", "a token", lambda text: InvitationToken.read(text) if text else None, is_secret=True
)
PATHS = ValueType("PATH,...", "comma-separated paths", parse_names)
ENDPOINTS = ValueType("URLS", "comma-separated URLs such as https://10.0.0.1:2379", parse_names)
TOKEN = ValueType("TOKEN", "a token without spaces and slashes", matching(r"[^\s/]*"))
STORAGE_URL = ValueType("URL", "a database URL such as sqlite:///path/to/file.db", parse_storage_url)
BOOL = ValueType("true|false", "true or false", parse_bool)
DURATION = ValueType("DURATION", "a duration such as 1500ms, 5s, 1h30m or 7d", parse_duration_s)
SECONDS = ValueType("S", "a number of seconds, or a duration such as 5m or 1d", parse_seconds)
DURATION_OR_ZERO = ValueType(DURATION.metavar, DURATION.expected, parse_duration_or_zero_s)
SIZE = ValueType("BYTES", "a number of bytes such as 1572864 or 512MiB", parse_size)
QUOTA = ValueType("BYTES", "a number of bytes such as 8589934592 or 8GiB, or a negative one", parse_quota)
PERCENT = ValueType("PERCENT", "a whole percentage from 0 to 99, such as 80", parse_percent)
RETENTION = ValueType("DURATION|N", "a duration, a number of hours or a number of revisions", matching(r"(?s).+"))
# --auto-compaction-mode says which of these two is meant.
PERIOD = ValueType("DURATION", "a duration such as 30m or 7d, or a number of hours", parse_period_s)
REVISIONS = ValueType("N", "a number of revisions", parse_count)
ORIGINS = ValueType("*|URLS", "* or URLs such as https://example.com:443, separated by commas", parse_origins)
URLS = ValueType("URLS", _URL_EXPECTED, parse_urls)
LISTEN_URLS = ValueType("URLS", _URL_EXPECTED + ", with an IP address or localhost as the host", parse_listen_urls)
CLIENT_URLS = ValueType("URLS", _URL_EXPECTED, partial(parse_urls, parse=parse_client_url))
CLIENT_LISTEN_URLS = ValueType("URLS", LISTEN_URLS.expected, partial(parse_listen_urls, parse=parse_client_url))
CLUSTER = ValueType("NAME=URL,...", "members such as a=https://10.0.0.1:2380,b=https://10.0.0.2:2380", parse_cluster)

"""Inputs on which a careless algorithm takes quadratic time. Tests check the results, and a benchmark the time."""

from collections.abc import Iterator
from random import Random


def requests_with_long_runs() -> Iterator[tuple[str, ...]]:
    """The target and the header fields of GET requests, each of which repeats a character 15,000 times."""
    for name in ("If-Match", "Accept", "Authorization", "Origin"):
        yield "/kv/a", f'{name}: ,{" " * 15_000}"'
    for name in ("wait", "at"):
        yield (f"/kv/a?{name}={'1' * 15_000}.x",)


def large_forms() -> Iterator[bytes]:
    """Forms of the v2 API with two megabytes."""
    for unit in (b"%41", b"a%41", b"value", b"%41" * 80 + b"&", b"value=" + b"a" * 240 + b"&"):
        yield b"value=" + unit * ((2 << 20) // len(unit))


def repetitive_values() -> Iterator[tuple[bytes, ...]]:
    """Pairs of values with half a megabyte, for whose diff difflib needs hours."""
    random = Random(1)
    for units in ([b"0\n", b"1\n"], [b"0,", b"1,"], [b"\0", b" "], [b"a," * 999 + b"\n", b"a,b," * 999 + b"\n"]):
        yield tuple(b"".join(random.choices(units, k=500_000 // len(units[0]))) for _ in range(2))


def near_secrets() -> Iterator[bytes]:
    """Values with a megabyte of text that almost matches the patterns for secrets."""
    for head, unit in ((b"", b"://a:"), (b"://", b"a:"), (b"://a:", b"1"), (b"token", b" "), (b"", b"key=1")):
        yield head + unit * (1_000_000 // len(unit))

"""Describes in one line how the result of a backend differs from the expected one, however large both are."""

from collections.abc import Mapping, Sequence

from twistedkv.storage.backend import SUB_MASK, RevisionRow, main_of

_SHOWN_BYTES = 20


def difference(found: object, wanted: object) -> str:
    """The first difference between two results that are not equal."""
    if isinstance(found, Sequence) and isinstance(wanted, Sequence):
        for number, (one, other) in enumerate(zip(found, wanted, strict=False), 1):
            if one != other:
                return f"result {number} of {len(found)} is {_describe(one)} instead of {_describe(other)}"
        counts = f"{len(found)} results instead of {len(wanted)}"
        if len(found) > len(wanted):
            return f"{counts}; {_describe(found[len(wanted)])} must not be there"
        return f"{counts}; {_describe(wanted[len(found)])} is missing"
    if isinstance(found, Mapping) and isinstance(wanted, Mapping):
        for key, value in wanted.items():
            if key not in found:
                return f"{_describe(key)} is missing"
            if found[key] != value:
                return f"{_describe(key)} has the value {_describe(found[key])} instead of {_describe(value)}"
        return f"{_describe(next(key for key in found if key not in wanted))} must not be there"
    return f"it is {_describe(found)} instead of {_describe(wanted)}"


def _describe(value: object) -> str:
    if isinstance(value, RevisionRow):
        fields = ", ".join(
            f"{name}={_describe(field)}" for name, field in value._asdict().items() if name != "revision"
        )
        return f"revision {main_of(value.revision)}.{value.revision & SUB_MASK} ({fields})"
    if isinstance(value, bytes) and len(value) > _SHOWN_BYTES:
        return f"{len(value)} bytes that end with {value[-_SHOWN_BYTES:]!r}"
    return repr(value)

"""Gives a process a false wall clock with libfaketime."""

from pathlib import Path

from tests.support.programs import require


def clock_variables(**settings: str) -> dict[str, str]:
    """The variables for a process with a false clock. The program ``faketime`` would not pass signals on to it."""
    require("faketime", package="faketime")
    return {
        "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # This workaround ends timed waits early, so that threads spin for the GIL and stall a member for seconds.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        **settings,
    }

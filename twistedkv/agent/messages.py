"""The agent's messages to its operator."""

import sys
from contextlib import suppress

from twistedkv.config.redaction import without_secrets
from twistedkv.text.printable import printable


def say(text: object) -> None:
    """Print one line on standard error, which the program may share."""
    line = printable(without_secrets(" ".join(str(text).split())).encode(errors="replace"))
    with suppress(OSError):  # The reader of standard error may have exited, which must not end a registration.
        sys.stderr.write(f"tkv: {line}\n")
        sys.stderr.flush()

"""Finds the line of an error in a text file, for the parsers whose errors do not name it."""

import re

# These characters are not allowed in YAML.
CONTROL_CHARACTER = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ufffe\uffff]")


def undecodable_line(error: UnicodeDecodeError) -> int:
    """The line with the invalid bytes. The error must come from decoding the file as a whole."""
    return error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1


def control_character_line(text: str) -> int:
    """The line with the first control character; 1 if there is none."""
    found = CONTROL_CHARACTER.search(text)
    return text.count("\n", 0, found.start() if found else 0) + 1


def toml_problem(error: Exception, text: str) -> str:
    """The message of an error in TOML, which names a line even if the parser has reached the end of the text."""
    last_line = text.rstrip().count("\n") + 1
    return str(error).replace("at end of document", f"at line {last_line}, the end of the file")

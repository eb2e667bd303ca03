"""Shows a key or a value in a message or a table."""


def printable(data: bytes) -> str:
    """Bytes as text in one line. Unprintable characters are escaped, such as ``\\x00`` and ``\\n``."""
    text = data.decode("utf-8", "backslashreplace")
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)

"""Keeps operations that are repeated until they succeed from logging the same error each time."""


class RepeatedError:
    """The last error of an operation that is repeated."""

    __slots__ = ("text",)

    def __init__(self) -> None:
        self.text: str | None = None  # This is None if the last attempt has succeeded.

    def is_new(self, error: BaseException) -> bool:
        """Remember ``error``. Returns whether it should be logged, because it differs from the previous error."""
        last, self.text = self.text, str(error)
        return self.text != last

    def clear(self) -> None:
        """Forget the last error after a success, so that any error is new."""
        self.text = None

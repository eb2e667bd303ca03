"""What tests need when they run against the compiled build, with ``make compiled``."""

from unittest import skipIf

from twistedkv.config.version import IS_COMPILED

needs_plain_build = skipIf(IS_COMPILED, "compiled classes cannot get subclasses, and their objects cannot be changed")

"""The Jinja2 templates of ``render``. Reading the keys and writing the file are left to the caller."""

from twistedkv.agent.templates.functions import Find, Functions, Read
from twistedkv.agent.templates.template import Template

__all__ = ["Find", "Functions", "Read", "Template"]

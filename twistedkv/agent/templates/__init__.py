"""Renders a file from keys and services with a Jinja2 template, and keeps it current, for ``tkv render``.

``renderer`` reads the keys and follows their changes. ``template`` runs Jinja2, with ``functions``, ``values``,
``filters`` and the whitespace rules in ``lines``. ``output`` checks and replaces the file, and runs the reload command.
"""

from twistedkv.agent.templates.functions import TemplateFunctions
from twistedkv.agent.templates.template import Template

__all__ = ["Template", "TemplateFunctions"]

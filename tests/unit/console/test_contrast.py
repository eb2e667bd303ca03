"""The colours of the page have enough contrast."""

import re
from importlib.resources import files
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

TEXTS: Final = ("text", "muted", "accent", "warning", "danger")
BACKGROUNDS: Final = ("page", "surface", "sunken", "selected", "changed", "removed", "added")


def luminance(color: str) -> float:
    """Source: WCAG 2.2, relative luminance."""
    shares = [int(color[start : start + 2], 16) / 255 for start in (1, 3, 5)]
    red, green, blue = (each / 12.92 if each <= 0.04045 else ((each + 0.055) / 1.055) ** 2.4 for each in shares)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


def contrast(one: str, other: str) -> float:
    """Source: WCAG 2.2, contrast ratio."""
    darker, lighter = sorted((luminance(one), luminance(other)))
    return (lighter + 0.05) / (darker + 0.05)


class ContrastTests(SynchronousTestCase):
    """The colours of style.css, by WCAG AA: 4.5 for texts, and 3 for focus rings, marks and the borders of fields."""

    def setUp(self) -> None:
        static = files("twistedkv.console") / "static"
        styles = (static / "style.css").read_text() + (static / "keys" / "style.css").read_text()
        found = re.findall(r"--([\w-]+): light-dark\((#\w{6}), (#\w{6})\)", styles)
        self.colors = {name: colors for name, *colors in found}

    def check(self, names: tuple[str, ...], backgrounds: tuple[str, ...], least: float) -> None:
        """Compare the colours in both themes."""
        for name in names:
            for background in backgrounds:
                pairs = zip(self.colors[name], self.colors[background], strict=True)
                for theme, (front, back) in zip(("light", "dark"), pairs, strict=True):
                    self.assertGreaterEqual(contrast(front, back), least, f"{name} on {background}, {theme}")

    def test_texts(self) -> None:
        """Texts can be read on every background."""
        self.check(TEXTS, BACKGROUNDS, 4.5)
        self.check(("good",), ("page", "surface", "sunken"), 4.5)
        self.check(("on-accent",), ("accent",), 4.5)

    def test_syntax(self) -> None:
        """The colours of JSON and YAML can be read in a value, in a line with a mistake, and in a match of a search."""
        parts = ("code-name", "code-string", "code-literal", "code-comment")
        self.check(parts, ("surface", "sunken", "removed", "changed"), 4.5)

    def test_controls(self) -> None:
        """Fields have a border that can be seen."""
        self.check(("edge",), ("page", "surface"), 3)

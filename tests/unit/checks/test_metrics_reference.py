"""The generated reference of metrics is complete."""

import re
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from tests import ROOT
from tools.reference.monitoring import page

_LISTED: Final = re.compile(r"^\| `([a-z]\w+)` \|", re.MULTILINE)
# A string that is only a name, or the help line of a metric that is written as text.
_NAME: Final = re.compile(r'(?:"|# HELP )((?:twistedkv|etcd|grpc_server)_[a-z_{}]+)(?:"|(?= [A-Z]))')


def _names_in_source() -> set[str]:
    """The names in modules that create metrics. A name may be only a beginning, and may have fields of an f-string."""
    sources = [path.read_text() for path in (ROOT / "twistedkv").rglob("*.py")]
    creators = [text for text in sources if re.search(r"prometheus_client\.metrics_core|server\.metrics|# HELP", text)]
    return {name for text in creators for name in _NAME.findall(text)}


class MetricsReferenceTests(SynchronousTestCase):
    def test_no_metric_is_missing(self) -> None:
        """A new collector has to be added to tools/reference/monitoring.py."""
        listed, names = _LISTED.findall(page()), _names_in_source()
        self.assertLessEqual({"twistedkv_standby", "twistedkv_quota_{outcome}_total", "etcd_server_id"}, names)
        patterns = {re.sub(r"\{\w+\}|(?<=_)$", ".+", name) for name in names}
        missing = [each for each in patterns if not any(re.fullmatch(each, name) for name in listed)]
        self.assertEqual(missing, [])

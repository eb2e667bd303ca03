"""The volume that a quota needs."""

import re
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.load import load_config
from twistedkv.gocompat.sizes import parse_bytes
from twistedkv.storage.volumes import log_scale, volume_warning

ROOT = Path(__file__).resolve().parents[3]


class VolumeTests(SynchronousTestCase):
    def test_named_quota_is_the_largest_that_fits(self):
        for size_mib, quota_mib in ((100, 16), (512, 85), (2048, 341), (4096, 1024)):
            _, advice = volume_warning(size_mib << 20, 2 << 30)
            self.assertIn(f"--quota-backend-bytes={quota_mib}MiB", advice)
            self.assertIsNone(volume_warning(size_mib << 20, quota_mib << 20))
            self.assertIsNotNone(volume_warning(size_mib << 20, quota_mib + 1 << 20))

    def test_unknown_size_or_no_quota(self):
        self.assertEqual((volume_warning(0, 2 << 30), volume_warning(1 << 20, -1)), (None, None))

    def test_scale(self):
        self.assertEqual([log_scale(size << 20) for size in (0, 512, 2048, 9000)], [1, 0.25, 1, 1])

    def test_manual(self):
        """The parts in the table add up to the limit of the warning, and a file system may take 8 % of the volume."""
        table = (ROOT / "docs/maintenance.md").read_text().partition("## Size the volume")[2].partition("\n## ")[0]
        rows = [re.findall(r"\d+ [MG]iB", line) for line in table.splitlines() if re.match(r"\| \d", line)]
        self.assertTrue(rows)
        for row in rows:
            quota, *parts, volume = map(parse_bytes, row)
            self.assertIsNone(volume_warning(sum(parts), quota))
            self.assertIsNotNone(volume_warning(sum(parts) - 1, quota))
            self.assertLess(sum(parts), 0.92 * volume)

    def test_chart(self):
        values = yaml.safe_load((ROOT / "contrib/helm/twistedkv/values.yaml").read_text())
        size_bytes = int(0.92 * parse_bytes(values["volume"]["size"]))
        self.assertIsNone(volume_warning(size_bytes, load_config({}, {}).quota_backend_bytes))

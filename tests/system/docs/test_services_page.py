"""docs/services.md works with the real nginx, Prometheus and dig."""

import json
import re

from tests import ROOT
from tests.support.manual.documentation import Block, blocks
from tests.support.manual.examplefiles import example
from tests.support.manual.servicespage import PAGE, ServicesPageCase
from tests.support.servers.launchers.cluster import until


class PageTests(ServicesPageCase):
    def test_page(self) -> None:
        """Instances that stop, fail or die leave all three, and a rolling restart fails no request.

        tests/long/discovery/test_services_outage.py checks how soon they leave.
        """
        self.follow_page()
        for block in self.other_blocks:
            self.run_block(block)
        until("curl has registered its instance", lambda: "db" in json.loads(self.get(self.ports[8500], "/services")))
        self.let_three_leave()
        until("they have left DNS and nginx", lambda: self.in_dns() == self.in_nginx() == {8081, 8082})
        self.restart_under_load()
        until("they have left Prometheus", lambda: self.in_prometheus() <= {8081, 8082})
        self.check_scraped()

    def test_services_file(self) -> None:
        """The command in the systemd unit registers the instances in the files that the guide and reference show."""
        self.run_block(Block("", "sh", "twistedkv --data-dir=data\n"))
        unit = example("services/tkv-register.service").read_text()
        (command,) = re.findall(r"^ExecStart=/usr/local/bin/(.*)", unit, re.MULTILINE)
        pages = PAGE + (ROOT / "docs" / "reference" / "discovery.md").read_text()
        files = [block.code for block in blocks(pages) if block.code.startswith("services:")]
        self.assertEqual(len(files), 2)
        for number, text in enumerate(files):
            name = f"web{number}"
            (self.directory / f"{name}.yaml").write_text(self.localized(text.replace("name: web", f"name: {name}")))
            self._spawn(command.replace("/etc/twistedkv/services", name))
            self.run_block(Block("", "sh", f"until tkv service list | grep {name}; do sleep 0.2; done\n"))

"""Follows the sections of ``docs/production.md`` on machines of their own."""

import re

from tests.support.manual.documentation import blocks, section
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.hosts import TIMEOUT_S, TKV, HostsCase
from tests.support.servers.launchers.processes import ServerFailed


class ProductionCase(HostsCase):
    """Types the manual's commands, and those that they print."""

    def setUp(self):
        super().setUp()
        self.commands = []
        self.printed = ""  # the last command that the product has told the reader to run
        self.waiting = None  # a command that ends only after the next one
        self.a = self.host("a")

    def follow(self, heading, *, page="production.md", only=slice(None), **replacements):
        """Run the blocks of a section, each on the machine that its first line names. Returns the last output."""
        for block in list(blocks(section(page, heading)))[only]:
            script = block.script.replace("\\\n", "")
            for old, new in replacements.items():
                script = re.sub(rf"\b{old}\b", new, script)
            first, *commands = script.splitlines()
            host = self.host(re.fullmatch(r"# On (?:the )?(\w+).*", first)[1])
            for command in commands:
                output = self.type(host, command)
        return output

    def type(self, host, command):
        self.commands.append(command)
        if command.endswith("tkv1…"):
            self.assertTrue(self.printed.startswith(command.removesuffix("…")), self.printed)
            command = self.printed
        if copy := re.fullmatch(r"(.*) \| ssh (\w+) (.*)", command):
            return self.host(copy[2]).run(copy[3], host.run(copy[1]))
        if " member replace " in command:
            self.waiting = host.start(command)
            output = next(line for line in self.waiting.stdout if "tkv1" in line)
        else:
            output = host.run(command)
        for line in output.splitlines():
            if "tkv1" in line:
                self.printed = line
        if " snapshot restore " in command:
            program = "tkv" if host.attempt("command -v tkv")[0] == 0 else TKV
            options = f"--name={host.name} --address={host.address} --backup-dir=/mnt/backups"
            self.assertIn(f"sudo {program} setup {options}", output)
        if " member invite " in command:
            self.assertIn(
                re.sub(r"ssh \w+", "ssh HOST", self.commands[-2]), output
            )  # it also says how to copy the directory
        return output

    def form_cluster(self):
        """Set up members on the machines a, b and c."""
        self.follow("Start the first member")
        self.follow("Add two members", only=slice(2))
        self.follow("Add two members", b="c")

    def assert_healthy(self, *expected):
        """Doctor has only the expected warnings, once the newest member has finished encrypting its database."""

        def has_no_other_warning():
            warnings = re.findall(r"(?m)^warning.*", self.a.run("sudo tkv doctor --production"))
            if others := [line for line in warnings if not any(text in line for text in expected)]:
                raise ServerFailed(others)
            return True

        until("doctor finds nothing", has_no_other_warning, TIMEOUT_S)

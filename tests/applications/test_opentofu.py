"""OpenTofu keeps and locks its state through the agent."""

import json
import re
import subprocess

from tests.applications.agent import HOST, TOKEN, AgentCase
from tests.applications.programs import opentofu
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, free_ports

# An apply with a new text waits until the file "go" exists.
_CONFIGURATION = """
terraform {
  backend "consul" {
    path = "tofu/shop/state"
  }
}
variable "text" {}
resource "terraform_data" "work" {
  triggers_replace = var.text
  provisioner "local-exec" {
    command = "touch started; until [ -e go ]; do sleep 0.1; done"
  }
}
output "text" {
  value = var.text
}
output "padding" {
  value = "${var.text}${file("padding")}"
}
"""


class OpenTofuTests(AgentCase):
    def setUp(self) -> None:
        super().setUp()
        (port,) = free_ports(1)
        secure = self.start_secure_agent(port, "--consul-kv=tofu/")
        self.path("empty.tfrc").touch()
        own = {"TF_CLI_CONFIG_FILE": str(self.path("empty.tfrc")), "TF_CLI_ARGS": "-no-color", "TF_INPUT": "0"}
        self.variables = secure | own | {"CONSUL_HTTP_ADDR": f"{HOST}:{port}", "CONSUL_HTTP_TOKEN": TOKEN}
        self.path("main.tf").write_text(_CONFIGURATION)
        self.path("padding").touch()
        self.tofu("init")

    def tofu(self, line: str, status: int = 0) -> str:
        command, environment = [str(opentofu()), *line.split()], self.environment() | self.variables
        ended = subprocess.run(
            command, cwd=self.home, env=environment, capture_output=True, text=True, timeout=HANG_S, check=False
        )
        self.assertEqual(ended.returncode, status, ended.stderr[-3000:])
        return ended.stderr if status else ended.stdout

    def begin_apply(self, text: str, *options: str) -> subprocess.Popen[bytes]:
        command = [str(opentofu()), "apply", "-auto-approve", f"-var=text={text}", *options]
        return self.launch(self.path(f"{text}.log"), command, **self.variables)

    def test_second_apply_waits(self) -> None:
        first = self.begin_apply("first")
        until("the first apply runs", self.path("started").exists)
        self.assertIn("Error acquiring the state lock", self.tofu("apply -auto-approve -var=text=refused", status=1))
        second = self.begin_apply("second", "-lock-timeout=2m")
        until("the second apply waits", lambda: "Acquiring state lock" in self.path("second.log").read_text())
        self.assertIsNone(second.poll())
        self.path("go").touch()
        self.assertEqual((first.wait(HANG_S), second.wait(HANG_S)), (0, 0))
        self.assertIn("1 added, 0 changed, 1 destroyed", self.path("second.log").read_text())
        self.assertEqual(self.tofu("output -raw text"), "second")

    def test_force_unlock(self) -> None:
        first = self.begin_apply("first")
        until("the first apply runs", self.path("started").exists)
        first.kill()
        self.path("go").touch()
        (lock,) = re.findall(r"ID: +(\S+)", self.tofu("apply -auto-approve -var=text=refused", status=1))
        self.tofu(f"force-unlock -force {lock}")
        until("the lock delay has ended", lambda: self.begin_apply("second").wait(HANG_S) == 0, patience_s=20)

    def test_large_state_is_reverted(self) -> None:
        self.path("go").touch()
        self.path("padding").write_text("0123456789" * 200_000)
        self.tofu("apply -auto-approve -var=text=first")
        first = json.loads(self.tofu("state pull"))
        (pair,) = self.tkv_json("get", "tofu/shop/state")["kvs"]
        self.tofu("apply -auto-approve -var=text=second")
        self.assertEqual(self.tofu("output -raw text"), "second")
        for selection in (["--prefix", "tofu/shop/state/"], ["tofu/shop/state"]):
            self.tkv("revert", *selection, f"--to={pair['mod_revision']}", "--yes")
        self.assertEqual(json.loads(self.tofu("state pull")), first)
        self.tofu("plan -detailed-exitcode -var=text=first")

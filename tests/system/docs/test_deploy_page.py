"""The guide ``docs/deploy.md`` and its workflow file work, with a cluster that has authentication."""

import re
import shlex
from functools import partial

import yaml

from tests import ROOT
from tests.support.manual.documentation import Block, DocumentationCase, blocks, section
from tests.support.manual.examplefiles import example


class DeployPageTests(DocumentationCase):
    def sh(self, script):
        self.run_block(Block("", "sh", f"{script}\n"))

    def run_job(self, name, event, user, **inputs):
        """Run the steps of a job as GitHub does, and return what they print."""
        workflow = yaml.safe_load(example("deploy/workflow.yml").read_text())
        files = {"vars.KV_CA": "ca.crt", "secrets.KV_CERT": "client.crt", "secrets.KV_KEY": "client.key"}
        values = {name: (self.directory / user / file).read_text() for name, file in files.items()}
        values |= {"vars.KV_ENDPOINTS": "https://127.0.0.1:2379"}
        values |= {f"inputs.{name}": text for name, text in inputs.items()}
        exported, outputs = self.directory / "github-env", self.directory / "job.log"
        for file in (exported, outputs):
            file.write_text("")
        for step in workflow["jobs"][name]["steps"]:
            _, comparison, wanted = step.get("if", "always != ''").split()
            if "run" in step and (wanted == f"'{event}'") == (comparison == "=="):
                given = workflow["env"] | step.get("env", {})
                variables = [f"{key}={values.get(text.strip('${ }'), text)}" for key, text in given.items()]
                variables += [f"GITHUB_ENV={exported}", "GITHUB_SHA=abc", "RUNNER_TEMP=."]
                variables += ["HOME=/nonexistent", *exported.read_text().split()]
                self.sh(f"{shlex.join(['env', *variables, 'bash', '-ec', step['run']])} >> {outputs}")
        return outputs.read_text()

    def test_guide_and_workflow(self):
        self.sh("twistedkv --data-dir=data")
        enable = next(blocks(section("certificates.md", "Add a client"))).code
        self.sh(enable.replace("tkv auth enable\n", "export TWISTEDKVCTL_ENDPOINTS=\ntkv auth enable\n"))
        self.run_page((ROOT / "docs/deploy.md").read_text())

        self.sh("tkv put prod/secrets/token kept")
        layer = self.directory / "prod.yaml"
        for mistake in ("page_size: fifty", "pagesize: 50"):
            layer.write_text(mistake)
            error = self.assertRaises(self.failureException, self.run_job, "review", "pull_request", "review")
            self.assertIn("InvalidSettingsError", str(error))
        layer.write_text("page_size: 50")
        self.assertRaises(self.failureException, self.run_job, "review", "schedule", "review")
        (revision,) = re.findall(r"--if-unchanged-since=(\d+)", self.run_job("review", "push", "review"))
        apply = partial(self.run_job, "apply", "workflow_dispatch", "deploy", revision=revision)
        self.assertRaises(self.failureException, apply, commit="earlier")
        self.sh("tkv put prod/added since")
        error = self.assertRaises(self.failureException, apply, commit="abc")
        self.assertIn("prod/added", str(error))
        self.sh("tkv del prod/added")
        apply(commit="abc")
        self.run_job("review", "schedule", "review")
        self.run_block(Block("", "console", "$ tkv get prod/secrets/token --print-value-only\nkept\n"))

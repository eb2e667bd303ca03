"""Prometheus as a child process, which scrapes servers under test."""

import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from tests import ROOT
from tests.support.programs import require
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import STOP_TIMEOUT_S, ServerProcess, TLSFiles, free_ports

_TIMEOUT_S = 60


def scrape_config(job: str, members: Sequence[ServerProcess], tls: TLSFiles | None) -> dict[str, Any]:
    """The entry of ``scrape_configs`` in ``docs/monitoring.md``, with the addresses and certificates of a test."""
    page = (ROOT / "docs" / "monitoring.md").read_text()
    text = page.partition("```yaml\n")[2].partition("```")[0]
    config: dict[str, Any] = yaml.safe_load(text)["scrape_configs"][0]
    config["job_name"] = job
    config["static_configs"][0]["targets"] = [each.address for each in members]
    if tls is not None:
        config["tls_config"] = {
            "ca_file": str(tls.ca),
            "cert_file": str(tls.client_cert),
            "key_file": str(tls.client_key),
        }
    return config


class QueryFailed(Exception):
    """Prometheus does not accept an expression."""


class PrometheusProcess:
    """Prometheus on a free loopback port.

    Args:
        directory: for its configuration, data and log.
        scrape_configs: the jobs, as in Prometheus' configuration.
        rules: the content of a file with rules.
    """

    def __init__(
        self, directory: Path, scrape_configs: Sequence[Mapping[str, Any]], rules: Mapping[str, Any] | None = None
    ) -> None:
        self._directory = directory
        (port,) = free_ports(1)
        self._address = f"127.0.0.1:{port}"
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir(parents=True)
        (directory / "rules.yml").write_text(yaml.safe_dump(rules or {"groups": []}))
        settings = {
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [dict(each) for each in scrape_configs],
        }
        (directory / "prometheus.yml").write_text(yaml.safe_dump(settings))

    def start(self, program: str | None = None) -> None:
        """Start it, by default from the ``PATH``, and wait until it answers queries.

        Raises:
            AssertionError: it ended.
        """
        program = program or require("prometheus", package="prometheus")
        command = [program, f"--config.file={self._directory / 'prometheus.yml'}"]
        command += [f"--storage.tsdb.path={self._directory / 'data'}", f"--web.listen-address={self._address}"]
        with (self._directory / "log").open("wb") as log:
            self._process = process = subprocess.Popen(command, stdout=log, stderr=log)

        def ready() -> bool:
            if process.poll() is not None:
                raise AssertionError((self._directory / "log").read_text())
            with suppress(QueryFailed):  # it is still loading
                return bool(self._get("/-/ready"))
            return False

        until("Prometheus is ready", ready)

    def stop(self) -> None:
        """Stop it. Can be called twice."""
        if self._process is not None:
            process, self._process = self._process, None
            process.terminate()
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the current series of an expression.

        Raises:
            QueryFailed: it is wrong.
        """
        found = self._data(f"/api/v1/query?{urllib.parse.urlencode({'query': expression})}")
        series: list[dict[str, Any]] = found["result"]
        return series

    def firing(self) -> dict[str, list[dict[str, str]]]:
        """Return the annotations of the firing alerts, by the alerts' names."""
        found: dict[str, list[dict[str, str]]] = {}
        for alert in self._data("/api/v1/alerts")["alerts"]:
            if alert["state"] == "firing":
                found.setdefault(alert["labels"]["alertname"], []).append(alert["annotations"])
        return found

    def discovered(self) -> list[dict[str, str]]:
        """Return the labels that the discovery has given to each target."""
        return [each["discoveredLabels"] for each in self._data("/api/v1/targets")["activeTargets"]]

    def _data(self, path: str) -> Any:
        return json.loads(self._get(path))["data"]

    def _get(self, path: str) -> bytes:
        try:
            with urllib.request.urlopen(f"http://{self._address}{path}", timeout=_TIMEOUT_S) as answer:
                return bytes(answer.read())
        except urllib.error.HTTPError as error:
            raise QueryFailed(f"{path}: {error.read().decode()}") from None

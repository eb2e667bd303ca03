"""Prints twistedkv/api/rest/openapi.json, from the YAML beside it. Parsing YAML would hold up a running member."""

import json
from pathlib import Path
from typing import Any

import yaml

SOURCE = Path(__file__).resolve().parents[1] / "twistedkv/api/rest/openapi.yaml"


def description() -> dict[str, Any]:
    """The document, with the responses of each operation in the order of their statuses."""
    document = yaml.safe_load(SOURCE.read_text())
    del document["shared"]
    for item in document["paths"].values():
        for operation in item.values():
            if isinstance(operation, dict):
                operation["responses"] = dict(sorted(operation["responses"].items()))
    return document


if __name__ == "__main__":
    print(json.dumps(description(), indent=2))

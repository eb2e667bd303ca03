"""Prints the lowest declared version of each package that the product uses, as constraints for pip."""

import re
import tomllib
from pathlib import Path

PROJECT = tomllib.loads((Path(__file__).resolve().parents[1] / "pyproject.toml").read_text())["project"]
DECLARED = [
    *PROJECT["dependencies"],
    *PROJECT["optional-dependencies"]["postgres"],
    *PROJECT["optional-dependencies"]["s3"],
]
CONSTRAINTS = "\n".join(re.sub(r"(\[.*\])?>=([^,]+).*", r"==\2", each) for each in DECLARED)

if __name__ == "__main__":
    print(CONSTRAINTS)

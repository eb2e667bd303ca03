"""``python -m tools.configuration`` prints ``docs/configuration.md`` with new tables of options."""

from pathlib import Path
from typing import Final

from tools.etcdflaglist import ETCD_FLAGS
from twistedkv.config.gates import GATES
from twistedkv.config.load import KNOWN
from twistedkv.config.options import OPTIONS
from twistedkv.config.sources import FILE_FLAGS
from twistedkv.config.usage import sections

PAGE: Final = Path(__file__).resolve().parents[1] / "docs" / "configuration.md"
MARK: Final = "<!-- Generated from here on by `make generate`, from twistedkv/config/options.py. -->\n"
_GATES: Final = """\
## Feature gates

| Gate | Default | Effect |
| --- | --- | --- |"""
_ETCD: Final = """\
## Flags of etcd

twistedkv accepts every flag of etcd 3.5, 3.6 and 3.7, so that you can [migrate from etcd](from-etcd.md) with the same
command line. The flags below behave differently. If you set a flag that has no effect to a value other than its
default, the member logs a warning with the reason. A dagger (†) means that the flag is also accepted with the prefix
`experimental-`.

| Flags | In twistedkv |
| --- | --- |"""


def configuration_page() -> str:
    """The text of the page: its introduction, and the tables."""
    introduction, mark, _ = PAGE.read_text().partition(MARK)
    lines = [introduction + mark]
    for section, options in sections():
        lines += [f"## {section}", "", "| Option | Value | Default | Description |", "| --- | --- | --- | --- |"]
        for option in options:
            value = option.kind.metavar.replace("|", "\\|").replace("<", "&lt;")
            default = f"`{option.default}`" if option.default else option.default_note.replace("<", "&lt;") or "none"
            meaning = f"{option.help} Also: `{option.alias}`." if option.alias else option.help
            lines.append(f"| `{option.flag}` | {value} | {default} | {meaning} |")
        lines.append("")
    lines.append(_GATES)
    for name, gate in GATES.items():
        same = [f"`{each}`" for each, other in GATES.items() if other.flag and other.stage == gate.stage]
        meaning = (
            f"sets `{gate.flag}`" if gate.flag else gate.explanation or f"sets {', '.join(same) or 'no other gate'}"
        )
        lines.append(f"| `{name}` | `{str(gate.default).lower()}` | {meaning} |")
    lines += ["", _ETCD]
    lines += [f"| {', '.join(flags)} | {text} |" for text, flags in _flags_by_difference().items()]
    return "\n".join([*lines, ""])


def _flags_by_difference() -> dict[str, list[str]]:
    """Group etcd's flags by how they differ in twistedkv. A flag and its ``experimental-`` name share one entry."""
    groups: dict[str, list[str]] = {}
    for flag in ETCD_FLAGS:
        is_alias = flag.startswith("experimental-") and flag.removeprefix("experimental-") in ETCD_FLAGS
        if not is_alias and (text := _difference(flag)):
            groups.setdefault(text, []).append(f"`{flag}` †" if f"experimental-{flag}" in ETCD_FLAGS else f"`{flag}`")
    return groups


def _difference(flag: str) -> str:
    """How one of etcd's flags differs in twistedkv; empty if it is an option like any other."""
    if flag in FILE_FLAGS:
        return "path to the configuration file; unlike etcd, twistedkv also reads flags and environment variables"
    option = next(option for option in KNOWN.values() if flag in option.names)
    return "" if option.flag in OPTIONS else option.help


if __name__ == "__main__":
    print(configuration_page(), end="")

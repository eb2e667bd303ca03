"""etcd's interaction scenarios give the same messages, hard states, syncs and applied entries, in the same order.

The table :data:`NOT_COMPARED` lists everything that is excluded from the comparison.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support import datadriven
from tests.unit.raft.interaction import World

SCENARIOS = Path(__file__).with_name("testdata") / "interaction"

# All commands of all scenarios are executed, and their output is compared line by line. Lines and stanzas that match
# one of these patterns are excluded.
NOT_COMPARED = {
    "log sentences": (
        r"^\s*(DEBUG|INFO|WARN|ERROR) ",
        "log messages of etcd's library, which repeat the other lines; `log-level` selects them, except for `none`",
    ),
    "ok": (r"^ok$", "means no output"),
    "storage threads": (
        r"async-storage-writes=true",
        "etcd's driver sends each batch to its storage threads without waiting for the previous one; ours confirms one "
        "batch at a time with advance(), and what arrives in the meantime is the next batch (group commit). So single "
        "stanzas are not compared. Over the whole scenario each member must persist, send, acknowledge and apply the "
        "same, in the same order (test_slow_disks).",
    ),
    "process-append-thread": (
        r"^process-append-thread ",
        "the end of a write to disk: the batch is confirmed, and messages that waited for it are sent",
    ),
    "process-apply-thread": (
        r"^process-apply-thread ",
        "the end of applying entries; Raft is not told, because advance() already confirmed them",
    ),
    "messages to storage threads": (
        r"Msg(StorageAppend|StorageAppendResp|StorageApply|StorageApplyResp) ",
        "we have none, because a Ready has the same content; test_slow_disks compares that",
    ),
    "messages of a member to itself": (
        r"\b(\d)->\1 Msg",
        "its own vote and acknowledgement are not sent as messages; they count after advance()",
    ),
    "votes asked for before the term is durable": (
        r"->\d MsgVote ",
        "only with storage threads; our vote requests wait for the disk, as in etcd's server",
    ),
}
UNCOMPARED_LINE = re.compile("|".join(NOT_COMPARED[kind][0] for kind in ("log sentences", "ok")))
SLOW = "async_storage_writes.txt"


def stanzas(name: str) -> list[datadriven.Stanza]:
    return datadriven.parse((SCENARIOS / name).read_text())


def facts(text: str) -> list[str]:
    """The lines to compare."""
    return [line for line in text.split("\n") if line.strip() and not UNCOMPARED_LINE.match(line)]


MESSAGE = re.compile(r"(\w+)->(\w+) (Msg\w+) (.*)")
ENTRY = re.compile(r"\d+/\d+ Entry\w+ \"[^\"]*\"")
STATE = re.compile(r"\b(Term|Vote|Commit):(\d+)")
SECTION = re.compile(r"(> |Processing:|Responses:$|Messages:)")


class ScenarioActions:
    """What members did according to a scenario's output, regardless of the batches."""

    def __init__(self) -> None:
        self.persisted: dict[str, list[str]] = {}
        self.applied: dict[str, list[str]] = {}
        self.hard_states: dict[str, dict[str, int]] = {}  # the last one persisted, by member
        self.sent: dict[tuple[str, str], list[str]] = {}  # entries, by sender and receiver
        self.acknowledged: dict[tuple[str, str], int] = {}  # the highest acknowledged index, likewise
        self.votes: set[tuple[str, str, str, str]] = set()  # request or response, sender, receiver, term

    def read(self, text: str) -> None:
        """Add the actions in ``text``."""
        section, entries = "", list[str]()
        for line in map(str.strip, text.split("\n")):
            if begins := SECTION.match(line):
                section, entries = begins[1], []
            elif message := MESSAGE.match(line):
                entries = self._begin(section, *message.groups())
                entries += ENTRY.findall(line)
            else:
                entries += ENTRY.findall(line)  # of the last message, if it is compared

    def _begin(self, section: str, sender: str, to: str, kind: str, rest: str) -> list[str]:
        """Record a message. Returns the list for its entries."""
        state = {word: int(number) for word, number in STATE.findall(rest)}
        match section, kind:
            case "Processing:", "MsgStorageAppend":
                if state.get("Term"):
                    self.hard_states[sender] = state
                return self.persisted.setdefault(sender, [])
            case "Processing:", "MsgStorageApply":
                return self.applied.setdefault(sender, [])
            case "Messages:", "MsgApp":
                return self.sent.setdefault((sender, to), [])
            case "Responses:", "MsgAppResp" if sender != to:
                index = int(rest.rpartition("/")[2])
                self.acknowledged[sender, to] = max(index, self.acknowledged.get((sender, to), 0))
            case _, "MsgVote" | "MsgVoteResp" if sender != to and not section.startswith(">"):
                self.votes.add((kind, sender, to, str(state["Term"])))
        return []


class InteractionTests(SynchronousTestCase):
    def test_etcds_scenarios(self) -> None:
        """Whole clusters behave like etcd's, step by step."""
        equal, differences = 0, list[str]()
        names = sorted(path.name for path in SCENARIOS.glob("*.txt"))
        self.assertEqual(len(names), 16)
        names.remove(SLOW)
        for name in names:
            world = World()
            for stanza in stanzas(name):
                expected, actual = facts(stanza.expected), facts(world.run(stanza))
                if expected == actual:
                    equal += 1
                else:
                    place = f"{name}:{stanza.line}: {stanza.command}"
                    differences.append("\n".join([place, "expected:", *expected, "actual:", *actual]))
        self.assertEqual(differences, [], f"{equal} stanzas are equal, first difference: {differences[:1]}")
        self.assertEqual(equal, 294)

    def test_slow_disks(self) -> None:
        """With slow disks and state machines, members persist, send, acknowledge and apply the same as in etcd."""
        world, theirs, ours = World(), ScenarioActions(), ScenarioActions()
        for number, stanza in enumerate(stanzas(SLOW)):
            theirs.read(stanza.expected)
            ours.read(world.run(stanza))
            if stanza.command == "stabilize":  # nothing is in progress
                self.assertEqual(vars(ours), vars(theirs), f"after stanza {number}")
        everything = ["1/11", "1/12", "1/13", "1/14", "1/15"]
        for deeds in (*ours.persisted.values(), *ours.applied.values(), *ours.sent.values()):
            self.assertEqual([entry.partition(" ")[0] for entry in deeds], everything)
        self.assertEqual((len(ours.persisted), len(ours.applied), len(ours.sent)), (3, 3, 2))
        self.assertEqual(ours.acknowledged, {("2", "1"): 15, ("3", "1"): 15})
        self.assertEqual(set(map(str, ours.hard_states.values())), {str({"Term": 1, "Vote": 1, "Commit": 15})})

    def test_patterns_and_commands_are_used(self) -> None:
        """Every pattern in the table occurs in a scenario, and every command is supported."""
        text = "\n".join(path.read_text() for path in sorted(SCENARIOS.glob("*.txt")))
        for kind, (pattern, reason) in NOT_COMPARED.items():
            self.assertTrue(re.search(pattern, text, re.MULTILINE) and reason, kind)
        for command in self.commands():
            self.assertTrue(hasattr(World, "on_" + command.replace("-", "_")), command)

    def commands(self) -> Iterator[str]:
        for path in SCENARIOS.glob("*.txt"):
            yield from (stanza.command for stanza in stanzas(path.name))

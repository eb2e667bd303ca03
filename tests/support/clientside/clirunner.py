"""click's test runner, which keeps standard error apart only from version 8.2 on."""

from inspect import signature

from click import testing
from click.testing import Result

__all__ = ["CliRunner", "Result"]


class _ResultWithErrors(Result):
    @property
    def output(self):
        return self.stdout + self.stderr


class _OldRunner(testing.CliRunner):
    def __init__(self):
        super().__init__(mix_stderr=False)

    def invoke(self, *arguments, **options):
        return _ResultWithErrors(**vars(super().invoke(*arguments, **options)))


CliRunner = _OldRunner if "mix_stderr" in signature(testing.CliRunner).parameters else testing.CliRunner

"""Prints the log of the commands for services."""

from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogBeginner

from twistedkv.agent.messages import say
from twistedkv.cli.command import current_settings
from twistedkv.client.transport.renewal import RENEWAL_LOG


def log_to_terminal() -> None:
    """Print what the client library reports, such as outages and failed checks."""

    def observe(event: LogEvent) -> None:
        if event.get("log_namespace") == RENEWAL_LOG:
            return  # Every command already prints these events.
        is_ours = event.get("log_namespace", "").startswith("twistedkv.client.")
        if event.get("log_level", LogLevel.debug) >= (LogLevel.info if is_ours else LogLevel.error):
            say(formatEvent(event) + (f": {event['log_failure'].value!r}" if "log_failure" in event else ""))

    if not current_settings().debug:  # --debug already prints everything.
        globalLogBeginner.beginLoggingTo([observe], redirectStandardIO=False)  # type: ignore[list-item]

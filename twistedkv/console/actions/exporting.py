"""Exports keys as a file."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any

from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.console.encoding import base64_of, bytes_of, number_of, parameter_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.keyspace.exporting import export_keys, json_format, yaml_format
from twistedkv.keyspace.redaction import looks_secret


async def export_file(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the ``text`` of an export of ``prefix`` at ``revision`` in pieces, as JSON or, with ``isYaml``, as YAML.

    A preview ends after the first keys, and has their ``names``, and that of the first one that looks ``secret``.
    """
    is_yaml, is_preview = (parameter_of(parameters, name, bool, default=False) for name in ("isYaml", "isPreview"))
    reader = RangeReader(session.channel, bytes_of(parameters, "prefix"), number_of(parameters, "revision", 0))
    done = 0
    async with aclosing(export_keys(reader, yaml_format() if is_yaml else json_format())) as pieces:
        async for text, page in pieces:
            done += len(page)
            names = [base64_of(pair.key) for pair in page if is_preview]
            secret = next((pair.key for pair in page if is_preview and looks_secret(pair.key, pair.value)), b"")
            yield {"text": text, "done": done, "of": reader.count, "names": names, "secret": base64_of(secret)}
            if names:
                return

"""Reads files as ``import`` does, without a member."""

import io

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.keyspace.parsing import RecordError
from twistedkv.keyspace.records import ImportSource


def exported(export_format, pairs):
    text = export_format.between.join(map(export_format.write, pairs))
    return (export_format.begin + text + export_format.end).encode()


def read(content, name="-", warn=lambda text: None, **options):
    data = content.encode() if isinstance(content, str) else content
    source = ImportSource(name, **options)
    return list(source.renamed(source.entries(io.BytesIO(data), warn)))


def values(content, name="-", **options):
    return {each.key.decode(): each.value.decode() for each in read(content, name, **options)}


class FileCase(SynchronousTestCase):
    def check(self, text, name, expected, **options):
        """The result depends neither on the file's encoding nor on its line ends."""
        crlf, cr = text.replace("\n", "\r\n"), text.replace("\n", "\r")
        for data in (text.encode(), crlf.encode("utf-8-sig"), cr.encode(), text.encode("utf-16")):
            self.assertEqual(values(data, name, **options), expected, text)

    def refusal(self, content, name="-", **options):
        """The error for a file. It must not show the password hunter2."""
        error = str(self.assertRaises(RecordError, lambda: read(content, name, **options)))
        self.assertNotIn("hunter2", error)
        return error

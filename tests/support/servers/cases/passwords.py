"""``--storage-password-command`` with any server."""

import os
import shlex
from contextlib import closing
from pathlib import Path

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError


class PasswordCommandMixin:
    """For a test case with ``storage``, a URL without its password, and ``set_password``."""

    def test_password_changes(self) -> None:
        """Each connection gets the current password, also those of the commands. A wrong one is in no message."""
        file = Path(self.mktemp()).absolute()
        command = shlex.join(["cat", str(file)])
        with closing(open_backend(self.storage, command)) as backend:
            for password in ("first secret", "second secret"):
                self.set_password(password)
                self.assertNotIn("secret", str(self.assertRaises(BackendError, backend.open)))
                file.write_text(f"{password}\n")
                backend.open()
                backend.close()
        for arguments in (
            ("check", self.storage, "--storage-password-command", command),
            ("copy", self.storage, f"sqlite:///{file}.db", "--from-password-command", command),
        ):
            ended = run(TWISTEDKVCTL, ("storage", *arguments), os.environ, ROOT)
            self.assertNotRegex(ended.stderr.decode(), "(?i)password|denied|Traceback")

"""A server process with the default certificates."""

from pathlib import Path

from tests.support.servers.launchers.processes import TLSFiles, TwistedkvProcess


class OwnCertificatesProcess(TwistedkvProcess):
    """A member that gets no certificates, and so creates its own."""

    @property
    def data(self) -> Path:
        """Its data directory."""
        return self.directory / "data"

    @property
    def pki(self) -> Path:
        """The directory for the certificates that it creates."""
        return self.data / "pki"

    @property
    def endpoint(self) -> str:
        return f"https://{self.address}"

    @property
    def peer_url(self) -> str:
        return f"https://127.0.0.1:{self.peer_port}"

    def _healthy(self) -> bool:
        if self.tls is None and (self.pki / "client.crt").exists():  # the last one that it makes
            server, client = self.pki / "server", self.pki / "client"
            pairs = [path.with_suffix(kind) for path in (server, client) for kind in (".crt", ".key")]
            self.tls = TLSFiles(self.pki / "ca.crt", *pairs)
        return self.tls is not None and super()._healthy()

    def _shared_options(self) -> list[str]:
        self.tls = None  # or it would be told of them
        return [*super()._shared_options(), "--listen-client-urls", f"{self.endpoint},http://{self.address}"]

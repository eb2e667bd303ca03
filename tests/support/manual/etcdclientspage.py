"""A member and the certificates for the examples in ``docs/etcd-clients.md``."""

from tests.support.manual.documentation import Block, DocumentationCase, blocks, section


def example_under(heading: str) -> Block:
    """Return the only block of a section."""
    (block,) = blocks(section("etcd-clients.md", heading))
    return block


class EtcdClientsCase(DocumentationCase):
    """Has a member with default settings."""

    def setUp(self) -> None:
        super().setUp()
        self.shell("twistedkv --data-dir=data")

    def shell(self, script: str) -> None:
        self.run_block(Block("", "sh", f"{script}\n"))

    def use_local_files(self) -> None:
        """Put the administrator's files in place of an invitation's."""
        (self.directory / "kv").symlink_to("data/pki")

    def invite_with_authentication(self) -> None:
        """Enable authentication, and get the files as the page says."""
        self.shell("tkv user add root:pw\ntkv auth enable")
        invite, login = blocks(section("etcd-clients.md", "Get the files"))
        self.shell(f"TWISTEDKVCTL_USER=root:pw {invite.script}")
        self.run_block(login)

"""By default, a member gives its data to no unverified server, and to no role for anonymous requests."""

import os
import shutil
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.certificates import authority, signed_pair
from tests.support.servers.launchers.postgresql import UNSAFE, Server, connect
from tests.support.servers.launchers.processes import free_ports
from twistedkv.app.data.urls import open_backend
from twistedkv.storage.backend import BackendError
from twistedkv.storage.postgresql import libpq
from twistedkv.storage.postgresql.libpq import complete


def refusal(url):
    """Why the database cannot be opened; empty if it can."""
    with closing(open_backend(url)) as backend:
        try:
            backend.open()
        except BackendError as error:
            return str(error)
    return ""


class VerificationTests(SynchronousTestCase):
    def set_variable(self, name, value):
        os.environ[name] = value
        self.addCleanup(os.environ.pop, name)

    def test_default_mode(self):
        for parameters, mode in (
            ({"host": "db.example"}, "verify-full"),
            ({"host": "/run/postgresql,10.0.0.2"}, "verify-full"),
            ({"host": "localhost", "hostaddr": "10.0.0.2"}, "verify-full"),
            ({"host": "db.example", "sslmode": "prefer"}, "prefer"),
            ({"host": "db.example", "hostaddr": "127.0.0.1"}, None),
            ({"host": "localhost,::1,/run/postgresql,@socket"}, None),
            ({}, None),
        ):
            self.assertEqual(complete(parameters).get("sslmode"), mode, parameters)

    def test_service_files_and_variables_count(self):
        services = Path(self.mktemp())
        services.write_text("[unset]\nhost=db.example\n[set]\nhost=db.example\nsslmode=disable\n")
        self.set_variable("PGSERVICEFILE", str(services))
        self.assertEqual(
            [complete({"service": name}).get("sslmode") for name in ("unset", "set")], ["verify-full", None]
        )
        self.set_variable("PGSSLMODE", "prefer")
        self.assertNotIn("sslmode", complete({"host": "db.example"}))

    def test_server_has_to_prove_its_name(self):
        """127.1 is a host name, so it may belong to another machine."""
        (port,) = free_ports(1)
        server = Server(f"{UNSAFE} -c listen_addresses=127.0.0.1 -p {port}")
        self.addCleanup(server.remove)
        url = f"postgresql://twistedkv@127.1:{port}/postgres"
        self.assertIn("sslmode=disable", refusal(url))
        self.assertEqual(refusal(f"{url}?sslmode=disable"), "")

        ca, wrong = self.turn_on_tls(server)
        for unverified in (url, f"{url}?sslrootcert={wrong.certificate}"):
            self.assertIn("set sslrootcert", refusal(unverified))
        self.assertEqual(refusal(f"{url}?sslrootcert={ca.certificate}"), "")

    def test_cas_of_the_system(self):
        """They verify the certificate and the name, also on this machine. OpenSSL's variables replace them."""
        (port,) = free_ports(1)
        server = Server(f"{UNSAFE} -c listen_addresses=127.0.0.1 -p {port}")
        self.addCleanup(server.remove)
        ca, wrong = (str(each.certificate) for each in self.turn_on_tls(server))
        plain = f"postgresql://twistedkv@127.0.0.1:{port}/postgres"
        url = f"{plain}?sslrootcert=system"
        names = ("SSL_CERT_FILE", "SSL_CERT_DIR", "PGSSLMODE", "PGSSLROOTCERT")
        self.addCleanup(os.environ.update, {name: os.environ.pop(name) for name in names if name in os.environ})
        for storage, trusted, variables, is_accepted in (
            (url, ca, {}, True),
            (url, wrong, {}, False),
            (url.replace("127.0.0.1", "localhost"), ca, {}, False),
            (f"{url}&sslmode=verify-full", ca, {}, True),
            (f"{url}&sslmode=require", ca, {}, False),
            (url, ca, {"PGSSLMODE": "verify-ca"}, False),
            (plain, ca, {"PGSSLROOTCERT": "system"}, True),
            (plain, wrong, {"PGSSLROOTCERT": "system"}, False),
            (url, wrong, {"SSL_CERT_FILE": ca}, True),
            (url, ca, {"SSL_CERT_FILE": wrong}, False),
            (url, ca, {"SSL_CERT_DIR": self.mktemp()}, False),
        ):
            self.patch(libpq, "SYSTEM_CAS", (self.mktemp(), trusted))
            os.environ.update(variables)
            try:
                self.assertEqual(not refusal(storage), is_accepted, (storage, trusted, variables))
            finally:
                for name in variables:
                    del os.environ[name]

    def turn_on_tls(self, server):
        """Give the server a certificate for 127.0.0.1. Returns its CA, and another one."""
        ours, other = (Path(self.mktemp()).absolute() for _ in range(2))
        ca, wrong = authority(ours), authority(other)
        pair = signed_pair(ca, ours / "server", "127.0.0.1")
        for source, name in ((pair.certificate, "server.crt"), (pair.key, "server.key")):
            shutil.chown(shutil.copy(source, server.data / name), server.data.stat().st_uid)
            (server.data / name).chmod(0o600)
        server.stop()
        server.configure("postgresql.auto.conf", "ssl = on")
        server.start()
        return ca, wrong


class DefaultPrivilegesTests(SynchronousTestCase):
    def test_no_tables_are_created_for_the_data_api(self):
        """These are the default privileges on Supabase. A member that has its tables already keeps them."""
        server = Server()
        self.addCleanup(server.remove)
        private = f"{server.storage}&options=-csearch_path%3D%22Kv%22"
        with connect(server.url) as session:
            session.execute('CREATE ROLE anon; CREATE SCHEMA "Kv"')
            session.execute("ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO anon")
            self.assertIn("private schema", refusal(server.storage))
            self.assertEqual(session.execute("SELECT FROM pg_tables WHERE schemaname = 'public'").rowcount, 0)
            self.assertEqual(refusal(private), "")
            session.execute("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon")
        self.assertEqual(refusal(private), "")

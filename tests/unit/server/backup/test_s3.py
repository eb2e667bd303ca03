"""What boto3 makes of AWS's variables, and of answers that the real server in the system tests does not give."""

import os
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from botocore.retries.standard import ExponentialBackoff
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.pki import ensure_certificates
from twistedkv.server.backup import s3
from twistedkv.server.backup.s3 import S3Store
from twistedkv.server.backup.store import BackupError, DamagedBackupError, StoreAccessError


def response(status: int, body: bytes, *headers: bytes) -> bytes:
    return b"\r\n".join([b"HTTP/1.1 %d Answer" % status, b"Connection: close", *headers, b"", body])


class BucketTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.answer, self.signature = (200, b"<ListBucketResult/>"), ""
        self.first_answers: list[bytes] = []  # These are sent as they are, before ``answer``.
        self.ranges: list[tuple[str | None, str | None]] = []
        case = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                case.signature, (status, body) = self.headers["Authorization"], case.answer
                case.ranges.append((self.headers["Range"], self.headers["If-Match"]))
                self.wfile.write(case.first_answers.pop(0) if case.first_answers else response(status, body))

            do_DELETE = do_PUT = do_GET

        directory = Path(self.mktemp())
        files, context = ensure_certificates(directory), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.peer.certificate, files.peer.key)
        server = HTTPServer(("127.0.0.1", 0), Handler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.keys = directory / "credentials"
        self.write_key("first")
        variables = {
            "AWS_SHARED_CREDENTIALS_FILE": str(self.keys),
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_ENDPOINT_URL": f"https://127.0.0.1:{server.server_port}",
            "AWS_CA_BUNDLE": str(files.ca.certificate),
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self.patch(os, "environ", variables)
        self.patch(ExponentialBackoff, "delay_amount", lambda backoff, context: 0)
        self.bucket = S3Store("s3://backups/kv")

    def content(self) -> bytes:
        return b"".join(self.bucket.read("object"))

    def write_key(self, name: str) -> None:
        self.keys.write_text(f"[default]\naws_access_key_id={name}\naws_secret_access_key=secret\n")

    def refuse(self, status: int, code: bytes) -> None:
        self.answer = status, b"<Error><Code>%b</Code><Message/></Error>" % code

    def test_busy_server(self) -> None:
        """A request is made three times."""
        self.first_answers, self.answer = [response(503, b"")] * 2, (200, b"data")
        self.assertEqual(self.content(), b"data")

    def test_max_attempts(self) -> None:
        """AWS_MAX_ATTEMPTS limits both refused requests and broken downloads. Neither means a corrupt object."""
        os.environ["AWS_MAX_ATTEMPTS"] = "5"
        self.answer = 200, b"data"
        for failure in (response(503, b""), response(200, b"da", b"Content-Length: 4")):
            self.first_answers = [failure] * 4
            self.assertEqual(self.content(), b"data")
            self.first_answers = [failure] * 5
            self.assertRaises(StoreAccessError, self.content)

    def test_broken_download(self) -> None:
        """The download of the same version continues where it broke, also if the server ignores the range."""
        self.patch(s3, "PART_BYTES", 2)
        broken = response(200, b"0123", b"Content-Length: 9", b'ETag: "one"')
        for rest in (response(206, b"45678", b"Content-Range: bytes 4-8/9"), response(200, b"012345678")):
            self.first_answers = [broken, rest]
            self.assertEqual(self.content(), b"012345678")
            self.assertEqual(self.ranges[-1], ("bytes=4-", '"one"'))

    def test_only_a_missing_object_is_damage(self) -> None:
        """An object that may not be read is still there."""
        self.refuse(404, b"NoSuchKey")
        self.assertRaises(DamagedBackupError, self.content)
        self.refuse(403, b"AccessDenied")
        self.assertRaises(StoreAccessError, self.content)

    def test_region(self) -> None:
        """AWS_REGION comes first, as for AWS's own command."""
        os.environ.update(AWS_REGION="near", AWS_DEFAULT_REGION="far")
        self.bucket.names()
        self.assertIn("/near/s3/", self.signature)

    def test_an_empty_variable_for_the_ca(self) -> None:
        """The server's certificate is verified all the same."""
        os.environ["AWS_CA_BUNDLE"] = ""
        self.assertIn("CERTIFICATE_VERIFY_FAILED", str(self.assertRaises(BackupError, self.bucket.names)))

    def test_replaced_keys_are_read_again(self) -> None:
        """The access keys are read again after the server has refused the former ones."""
        self.refuse(400, b"ExpiredToken")
        self.assertRaises(BackupError, self.bucket.names)
        self.write_key("second")
        self.assertRaises(BackupError, self.bucket.names)
        self.assertIn("=second/", self.signature)

    def test_expired_keys_are_a_backup_error(self) -> None:
        """Expired access keys raise BackupError, although boto3 has no class for that error."""
        os.environ.update(AWS_ACCESS_KEY_ID="a", AWS_SECRET_ACCESS_KEY="b", AWS_CREDENTIAL_EXPIRATION="2020-01-01T00Z")
        self.assertIn("expired", str(self.assertRaises(BackupError, self.bucket.names)))

    def test_a_wrong_clock(self) -> None:
        """The error says so, even if the server gives only a code."""
        self.refuse(403, b"RequestTimeTooSkewed")
        self.assertIn("clock", str(self.assertRaises(BackupError, self.bucket.names)))

    def test_an_object_that_is_gone(self) -> None:
        """Deleting it is no error, unlike deleting one without the right to."""
        self.refuse(404, b"NoSuchKey")
        self.bucket.delete("old")
        self.refuse(403, b"AccessDenied")
        self.assertRaises(BackupError, self.bucket.delete, "old")

    def test_a_large_object_that_is_refused(self) -> None:
        """The error has the server's reason, although the server does not read the object."""
        self.refuse(403, b"AccessDenied")
        self.assertIn("AccessDenied", str(self.assertRaises(BackupError, self.bucket.write, "new", [bytes(7 << 20)])))

    def test_ambiguous_prefixes_are_refused(self) -> None:
        """A prefix that a server may take for another prefix is refused."""
        for prefix in ("/kv", "a//b", "./kv", "a/../b"):
            self.assertRaises(BackupError, S3Store, f"s3://backups/{prefix}")
        self.assertEqual(str(S3Store("s3://backups/a.b/..c/")), "s3://backups/a.b/..c")


class UploadTests(SynchronousTestCase):
    """The requests are recorded instead of being sent, and a part has ten bytes."""

    def setUp(self) -> None:
        self.requests = []
        self.patch(s3, "UPLOAD_BYTES", 10)
        self.bucket = S3Store("s3://backups/kv")
        self.patch(self.bucket, "_request", self.record)

    def record(self, method, name, **arguments):
        self.requests.append((method, bytes(arguments.get("Body", b""))))
        return {"UploadId": "upload", "ETag": "tag"}

    def test_all_parts_but_the_last_have_the_same_size(self) -> None:
        """All parts but the last have the same size, however the data arrives.

        The last part is neither empty nor larger.
        """
        for sizes in ([7, 7, 7, 7, 1], [35], [10, 10], [10, 0, 1], [9, 22, 0], [1] * 30):
            self.requests.clear()
            pieces = [os.urandom(size) for size in sizes]
            self.bucket.write("new", pieces, reread=False)
            whole = b"".join(pieces)
            expected = [whole[start : start + 10] for start in range(0, len(whole), 10)]
            self.assertEqual([body for method, body in self.requests if method == "upload_part"], expected)

    def test_too_many_parts(self) -> None:
        """An object that S3 cannot hold is refused, and its upload is aborted."""
        self.patch(s3, "MAX_PARTS", 3)
        self.bucket.write("largest", [bytes(30)], reread=False)
        self.assertRaises(BackupError, self.bucket.write, "too large", [bytes(31)], reread=False)
        self.assertEqual(self.requests[-1][0], "abort_multipart_upload")

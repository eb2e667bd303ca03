"""Backups in S3, or in any object storage with its API.

boto3 finds the credentials, the region, the endpoint, its CA and the number of attempts in AWS's usual variables and
files. It is imported at the first request, so the import runs on the caller's thread, and only if a bucket is used.
"""

import base64
import hashlib
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, cached_property
from importlib.util import find_spec
from itertools import chain, count
from typing import Any, Final

from twistedkv.server.backup.store import PART_BYTES, BackupError, DamagedBackupError, StoreAccessError, digest_of

SCHEME: Final = "s3://"
# The size of every part of an upload but the last. S3 requires at least 5 MiB, and Cloudflare R2 requires equal sizes.
UPLOAD_BYTES: Final = 8 << 20
MAX_PARTS = 10_000  # S3's limit for one object
TIMEOUT_S: Final = 30  # The longest time without progress. The limit for connecting also applies while a body is sent.

_SMALL_BYTES: Final = 64 << 10
_KEYS: Final = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the role of this machine"
_ADVICE: Final = {  # The keys are S3's error codes, or the class names of botocore's exceptions.
    "NoSuchBucket": "check its name, or create the bucket",
    "NoSuchKey": "snapshot list shows what is there",
    "AccessDenied": "allow s3:ListBucket, GetObject, PutObject, DeleteObject and AbortMultipartUpload",
    "InvalidAccessKeyId": _KEYS,
    "SignatureDoesNotMatch": _KEYS,
    "NoCredentialsError": _KEYS,
    "PartialCredentialsError": _KEYS,
    "ExpiredToken": _KEYS,
    "InvalidToken": _KEYS,
    "CredentialRetrievalError": _KEYS,
    "ProfileNotFound": "check AWS_PROFILE",
    "RequestTimeTooSkewed": "set the clock of this machine, or that of the server",
    "SSLError": "if the server has a CA of its own, set AWS_CA_BUNDLE to that certificate",
}
# This finds the paths in URLs, because an object's name would make each error message look new.
_VARYING: Final = re.compile(r"(https?://[^/\s\"]+)[^\s\"]*")


class S3Store:
    """A :class:`~twistedkv.server.backup.store.BackupStore` at ``s3://bucket/prefix``.

    Raises:
        BackupError: the URL has no bucket or an unusable prefix, or boto3 is not installed.
    """

    wants_compression = True

    def __init__(self, url: str) -> None:
        self._bucket, _, prefix = url.removeprefix(SCHEME).rstrip("/").partition("/")
        self._prefix = f"{prefix}/" if prefix else ""
        if not re.fullmatch(r"[\w.-]+", self._bucket):  # The message leaves out the URL, which may contain a password.
            raise BackupError("a bucket is named as s3://BUCKET/PREFIX; keys and endpoint are in AWS's variables")
        # Some servers would store objects under such a prefix, but never list them.
        if prefix and {"", ".", ".."} & set(prefix.split("/")):
            raise BackupError(f'the prefix of {self} has "//", "." or ".." in it; leave that out')
        if find_spec("boto3") is None:
            raise BackupError(f"{self} needs boto3; install it with: pip install 'twistedkv[s3]'")

    def __str__(self) -> str:
        return f"{SCHEME}{self._bucket}/{self._prefix}".rstrip("/")

    def names(self, folder: str = "", after: str = "") -> list[str]:
        prefix = self._prefix + folder
        start = {"StartAfter": prefix + after} if after else {}
        with self._explained():
            lister = self._client.get_paginator("list_objects_v2")
            pages = lister.paginate(Bucket=self._bucket, Prefix=prefix, Delimiter="/", **start)
            keys = [entry["Key"] for page in pages for entry in page.get("Contents", ())]
        return sorted(key.removeprefix(prefix) for key in keys)

    def size(self, name: str) -> int | None:
        key = self._prefix + name
        with self._explained():  # Unlike a HEAD request, a listing has an error message.
            found = self._client.list_objects_v2(Bucket=self._bucket, Prefix=key, MaxKeys=1).get("Contents", ())
        return next((entry["Size"] for entry in found if entry["Key"] == key), None)

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        digest = hashlib.sha256()

        def bodies() -> Iterator[dict[str, Any]]:
            body = bytearray()
            for part in parts:
                if reread:
                    digest.update(part)
                body += part
                while len(body) > UPLOAD_BYTES:  # The comparison is strict, so that the last part is never empty.
                    yield _with_checksum(body[:UPLOAD_BYTES])
                    del body[:UPLOAD_BYTES]
            yield _with_checksum(body)

        rest = bodies()
        first = next(rest)
        if len(first["Body"]) < UPLOAD_BYTES:
            self._request("put_object", name, **first)
        else:
            self._upload(name, chain([first], rest))
        if reread and digest_of(self.read(name)) != digest.digest():
            self.delete(name)
            raise BackupError(f"{self} returns other data than was written; check the server")

    def read(self, name: str) -> Iterator[bytes]:
        done, rest = 0, dict[str, str]()
        for attempt in count(1):  # botocore repeats a request, but not a download that breaks after the headers.
            answer = self._request("get_object", name, **rest)
            start = done if "ContentRange" in answer else 0  # A server may ignore the range.
            try:
                with self._explained(), answer["Body"]:
                    for part in answer["Body"].iter_chunks(PART_BYTES):
                        if (new := start + answer["Body"].tell() - done) > 0:
                            done += new
                            yield part[-new:]
                return
            except StoreAccessError:
                if attempt >= self._client.meta.config.retries.get("total_max_attempts", 3):  # botocore's default
                    raise
            rest = {"Range": f"bytes={done}-", "IfMatch": answer.get("ETag", "*")}

    def delete(self, name: str) -> None:
        # Unlike S3, some servers report that the object is gone already.
        with self._explained(), suppress(self._client.exceptions.NoSuchKey):
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + name)

    def _upload(self, name: str, bodies: Iterable[dict[str, Any]]) -> None:
        upload = self._request("create_multipart_upload", name)["UploadId"]
        try:
            done = []
            for number, body in enumerate(bodies, 1):
                if number > MAX_PARTS:
                    limit = f"{MAX_PARTS * UPLOAD_BYTES >> 30} GiB"
                    raise BackupError(f"{self}: a backup in S3 can have at most {limit}; back up to a directory")
                answer = self._request("upload_part", name, UploadId=upload, PartNumber=number, **body)
                done.append({"PartNumber": number, "ETag": answer["ETag"]})
            self._request("complete_multipart_upload", name, UploadId=upload, MultipartUpload={"Parts": done})
        except BaseException:
            with suppress(BackupError):  # An error here would hide the first error.
                self._request("abort_multipart_upload", name, UploadId=upload)
            raise

    def _request(self, method: str, name: str, **arguments: Any) -> Any:
        with self._explained():
            return getattr(self._client, method)(Bucket=self._bucket, Key=self._prefix + name, **arguments)

    @cached_property
    def _client(self) -> Any:
        from boto3.session import Session
        from botocore.config import Config
        from botocore.session import get_session

        config = Config(
            connect_timeout=TIMEOUT_S,
            read_timeout=TIMEOUT_S,
            request_checksum_calculation="when_required",  # Many other servers reject AWS's newer checksums.
            response_checksum_validation="when_required",
        )
        core = get_session()
        # AWS's own command and its other libraries read this variable; boto3 does not.
        session = Session(botocore_session=core, region_name=os.environ.get("AWS_REGION") or None)
        core.register_component("data_loader", _loader())
        # With an empty variable, older versions of botocore would accept any certificate.
        authority = core.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE") or True
        return session.client("s3", config=config, verify=authority)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Convert all errors of boto3. They have no common class: expired credentials are a RuntimeError."""
        try:
            yield
        except Exception as error:
            code = type(error).__name__
            text = _VARYING.sub(r"\1", str(error))
            response = getattr(error, "response", None)
            refusal = response.get("Error") if isinstance(response, dict) else None
            if refusal:
                code = refusal.get("Code") or code
                message = refusal.get("Message") or "refused"
                text = f"{message.rstrip('.')} ({code})"
            advice = _ADVICE.get(code, "check the server, AWS_ENDPOINT_URL, AWS_REGION and the credentials")
            if advice == _KEYS or code == "AccessDenied":
                vars(self).pop("_client", None)  # A boto3 client never looks for keys again, even if it has found none.
            raise (DamagedBackupError if code == "NoSuchKey" else StoreAccessError)(
                f"{self}: {text}; {advice}"
            ) from error


@cache
def _loader() -> Any:
    """Return the loader that caches botocore's description of S3 for all clients.

    Parsing the description holds the interpreter lock for a while.
    """
    from botocore.loaders import create_loader

    return create_loader()


def _with_checksum(body: bytearray) -> dict[str, Any]:
    """The request arguments for ``body``, with a checksum so that the server detects corruption in transit."""
    checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    # For bytes, botocore first asks the server. That takes longer, but a refusal is not lost in a broken connection.
    return {"Body": body if len(body) <= _SMALL_BYTES else bytes(body), "ContentMD5": checksum}

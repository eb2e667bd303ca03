"""Backups in S3, or in any object storage with its API.

boto3 finds the credentials, the region, the endpoint and its CA in AWS's usual variables and files. It is imported at
the first request, so on the caller's thread, and only by those who use a bucket.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from importlib.util import find_spec
from itertools import chain
from typing import Any, Final

from twistedkv.server.backup.place import PART_BYTES, BackupError, digest_of

SCHEME: Final = "s3://"
UPLOAD_BYTES: Final = 8 << 20  # in one request; S3 takes 10,000 of them for an object, and each needs at least 5 MiB
TIMEOUT_S: Final = 30  # without progress; the limit for connecting also holds while a body is sent
ATTEMPTS: Final = 2  # of each request; a member tries again later anyway

_KEYS: Final = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the role of this machine"
_ADVICE: Final = {  # by the code of S3, or the class of botocore's exception
    "NoSuchBucket": "check its name, or create the bucket",
    "NoSuchKey": "snapshot list shows what is there",
    "AccessDenied": "allow s3:ListBucket, GetObject, PutObject, DeleteObject and AbortMultipartUpload",
    "InvalidAccessKeyId": _KEYS,
    "SignatureDoesNotMatch": _KEYS,
    "NoCredentialsError": _KEYS,
    "PartialCredentialsError": _KEYS,
    "SSLError": "if the server has a CA of its own, set AWS_CA_BUNDLE to that certificate",
}
_VARYING: Final = re.compile(r"(https?://[^/\s\"]+)[^\s\"]*")  # the name of an object would make each message new


class Bucket:
    """A :class:`~twistedkv.server.backup.place.Place` at ``s3://bucket/prefix``.

    Raises:
        BackupError: the URL has no bucket, or boto3 is not installed.
    """

    def __init__(self, url: str) -> None:
        self._bucket, _, prefix = url.removeprefix(SCHEME).rstrip("/").partition("/")
        self._prefix = prefix and f"{prefix}/"
        if not re.fullmatch(r"[\w.-]+", self._bucket):  # not repeated, because it may have a password
            raise BackupError("a bucket is named as s3://BUCKET/PREFIX; keys and endpoint are in AWS's variables")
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
            return sorted(each["Key"].removeprefix(prefix) for page in pages for each in page.get("Contents", ()))

    def size(self, name: str) -> int | None:
        key = self._prefix + name
        with self._explained():  # unlike HEAD, a list has an error message
            found = self._client.list_objects_v2(Bucket=self._bucket, Prefix=key, MaxKeys=1).get("Contents", ())
        return next((each["Size"] for each in found if each["Key"] == key), None)

    def write(self, name: str, parts: Iterable[bytes], reread: bool = True) -> None:
        digest = hashlib.sha256()

        def bodies() -> Iterator[dict[str, Any]]:
            body = bytearray()
            for part in parts:
                if len(body) >= UPLOAD_BYTES:
                    yield _with_checksum(body)
                    body = bytearray()
                digest.update(part if reread else b"")
                body += part
            yield _with_checksum(body)

        rest = bodies()
        first = next(rest)
        with self._explained():
            if len(first["Body"]) < UPLOAD_BYTES:
                self._client.put_object(**self._key(name), **first)
            else:
                self._upload(name, chain([first], rest))
        if reread and digest_of(self.read(name)) != digest.digest():
            self.delete(name)
            raise BackupError(f"{self} returns other data than was written; check the server")

    def read(self, name: str) -> Iterator[bytes]:
        with self._explained():
            body = self._client.get_object(**self._key(name))["Body"]
            with body:
                yield from body.iter_chunks(PART_BYTES)

    def delete(self, name: str) -> None:
        with self._explained():
            self._client.delete_object(**self._key(name))

    def _upload(self, name: str, bodies: Iterable[dict[str, Any]]) -> None:
        client = self._client
        upload = self._key(name) | {"UploadId": client.create_multipart_upload(**self._key(name))["UploadId"]}
        try:
            done = [
                {"PartNumber": number, "ETag": client.upload_part(**upload, PartNumber=number, **body)["ETag"]}
                for number, body in enumerate(bodies, 1)
            ]
            client.complete_multipart_upload(**upload, MultipartUpload={"Parts": done})
        except BaseException:
            with suppress(Exception):  # it would hide the first error
                client.abort_multipart_upload(**upload)
            raise

    def _key(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + name}

    @cached_property
    def _client(self) -> Any:
        from boto3.session import Session
        from botocore.config import Config

        config = Config(
            connect_timeout=TIMEOUT_S,
            read_timeout=TIMEOUT_S,
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            request_checksum_calculation="when_required",  # many other servers reject AWS's newer checksums
            response_checksum_validation="when_required",
        )
        try:
            return Session().client("s3", config=config)
        except ValueError as error:  # such as an endpoint without a scheme
            raise BackupError(f"{self}: {error}; check AWS_ENDPOINT_URL") from error

    @contextmanager
    def _explained(self) -> Iterator[None]:
        from botocore.exceptions import BotoCoreError, ClientError
        from urllib3.exceptions import HTTPError

        try:
            yield
        except (BotoCoreError, ClientError, HTTPError) as error:
            code, text = type(error).__name__, _VARYING.sub(r"\1", str(error))
            if isinstance(error, ClientError):
                code = error.response.get("Error", {}).get("Code", code)
                text = f"{error.response.get('Error', {}).get('Message', '').rstrip('.')} ({code})"
            advice = _ADVICE.get(code, "check the server, AWS_ENDPOINT_URL and AWS_DEFAULT_REGION")
            raise BackupError(f"{self}: {text}; {advice}") from error


def _with_checksum(body: bytearray) -> dict[str, Any]:
    """The arguments for a body that the server refuses if it was damaged on the way."""
    return {"Body": body, "ContentMD5": base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()}

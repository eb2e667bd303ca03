"""SeaweedFS, a real S3 server, on loopback.

``python -m tests.support.servers.launchers.s3`` installs it from conda-forge outside the checkout, unless it is on
the ``PATH``.
"""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import astuple
from typing import Any, Final

from boto3.session import Session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.install.cache import build_once, cached
from tests.support.install.conda import install
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerFailed, TLSFiles, free_ports

BACKUP_URL: Final = "s3://backups/kv"
_VERSION: Final = "4.18"
_INSTALLED: Final = cached(f"seaweedfs-{_VERSION}")


def _find() -> str | None:
    return shutil.which("weed", path=_INSTALLED / "bin") or shutil.which("weed")


def start_s3(case: ServerCase) -> subprocess.Popen[bytes]:
    """Start a server with a CA of its own and the bucket of :data:`BACKUP_URL`, and set AWS's variables for the test.

    They have keys and an endpoint, so that boto3 asks no cloud for either.
    """
    if (program := _find()) is None:
        raise FileNotFoundError("this test needs SeaweedFS: install it, or install micromamba and run `make seaweedfs`")
    directory = case.directory / "s3"
    tls = TLSFiles.make(directory / "pki")
    identity = {"name": "kv", "credentials": [{"accessKey": "access", "secretKey": "secret"}], "actions": ["Admin"]}
    (directory / "users.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    ca, certificate, key, *_ = map(str, astuple(tls))
    options = {
        **ports,
        "master.peers": "none",  # saves the 15 s of an election
        **dict.fromkeys(("ip", "ip.bind", "s3.ip.bind"), "127.0.0.1"),
        "dir": directory,
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 1024,
        "volume.max": 32,
        "s3": "true",
        "s3.config": "users.json",
        "s3.cert.file": certificate,
        "s3.key.file": key,
        "s3.port.iceberg": 0,
        "s3.localSocket": "s3.sock",
        "filer.localSocket": "filer.sock",
    }
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        case.addCleanup(os.environ.__setitem__, name, os.environ.pop(name))
    with open(directory / "log", "wb") as log:
        command = [program, "server", *(f"-{name}={value}" for name, value in options.items())]
        server = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    case.addCleanup(server.wait)
    case.addCleanup(server.kill)
    for name, value in {
        "ACCESS_KEY_ID": "access",
        "SECRET_ACCESS_KEY": "secret",
        "ENDPOINT_URL": f"https://127.0.0.1:{ports['s3.port']}",
        "CA_BUNDLE": ca,
        "EC2_METADATA_DISABLED": "true",
        "CONFIG_FILE": os.devnull,
    }.items():
        os.environ[f"AWS_{name}"] = value
        case.addCleanup(os.environ.pop, f"AWS_{name}")
    client = s3_client()

    def takes_objects() -> bool:
        case.assertIsNone(server.poll(), (directory / "log").read_text()[-2000:])
        try:
            if not client.list_buckets()["Buckets"]:
                client.create_bucket(Bucket="backups")
            return bool(client.put_object(Bucket="backups", Key="ready", Body=b"yes"))
        except (BotoCoreError, ClientError) as error:
            raise ServerFailed(str(error)) from error

    until("SeaweedFS takes objects", takes_objects, 120)
    return server


def s3_client() -> Any:
    """A client for the server of :func:`start_s3`."""
    return Session().client(
        "s3", config=Config(retries={"total_max_attempts": 1}, request_checksum_calculation="when_required")
    )


if __name__ == "__main__" and _find() is None:
    try:
        build_once(_INSTALLED, lambda directory: install(directory, f"seaweedfs={_VERSION}"))
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"cannot install SeaweedFS: {error}")

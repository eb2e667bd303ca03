"""``python -m twistedkv.pod.health``, the image's health check: asks the member in this container for ``/readyz``.

It takes the address and the certificates from that member's own options, so it needs no settings and no user.
"""

import os
import ssl
import sys
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

from twistedkv.app.pki.files.directory import CertificateFiles
from twistedkv.config.addresses import is_wildcard, loopback
from twistedkv.config.load import KNOWN, load_config
from twistedkv.config.options import Config
from twistedkv.config.sources import ConfigError, parse_flags
from twistedkv.protocols.blockinghttp import BlockingResponse, blocking_get

_TIMEOUT_S: Final = 10.0


def run() -> None:
    """Exit with status 1 and the reason unless the member is ready."""
    try:
        response = _ask_readiness(_running_config())
    except (ConfigError, OSError) as error:
        sys.exit(f"not ready: {error}")
    if response.status != HTTPStatus.OK:
        sys.exit(f"not ready: {response.body.decode(errors='replace').strip()}")


def _running_config() -> Config:
    """The options of the member. Also changes to its working directory, because paths may be relative."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):  # The process has ended, belongs to another user, or has no arguments.
            _, script, *arguments = _words(process / "cmdline")
            # Ignore members in other containers.
            if Path(script).name == "twistedkv" and (process / "root").samefile("/"):
                variables = dict(word.partition("=")[::2] for word in _words(process / "environ"))
                os.chdir(process / "cwd")
                break
    else:
        raise ProcessLookupError("twistedkv is not running")
    return load_config(parse_flags(KNOWN, arguments), variables)


def _words(file: Path) -> list[str]:
    return os.fsdecode(file.read_bytes()).split("\0")[:-1]


def _ask_readiness(config: Config) -> BlockingResponse:
    served = (*config.listen_metrics_urls, *(config.listen_client_http_urls or config.listen_client_urls))
    urls = [url for url in served if url.port]
    if not urls:
        raise ConfigError("the health check needs a fixed TCP port; set --listen-metrics-urls")
    url = min(urls, key=lambda url: url.secure)
    host = loopback(url.host) if is_wildcard(url.host) else url.host
    return blocking_get(host, url.port, "/readyz", timeout_s=_TIMEOUT_S, tls=_tls(config) if url.secure else None)


def _tls(config: Config) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The request has no secret, and the server's certificate may cover only its public names.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    directory = Path(config.cert_file).parent if config.cert_file else config.own_certificates_directory
    client = CertificateFiles.at(directory).client
    if client.key.exists():
        context.load_cert_chain(client.certificate, client.key)
    elif config.cert_file:
        context.load_cert_chain(config.cert_file, config.key_file)
    return context


if __name__ == "__main__":
    run()

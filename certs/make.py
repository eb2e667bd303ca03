"""Create a throwaway CA and certificates in this directory, for tests and demos: ``python certs/make.py [host …]``."""

import socket
import sys
from argparse import ArgumentParser
from datetime import UTC, datetime
from pathlib import Path

from twistedkv.app.pki.files.issuing import ensure_certificates

if __name__ == "__main__":
    parser = ArgumentParser(description="Create a throwaway CA and certificates in this script's directory.")
    parser.add_argument("hosts", nargs="*", metavar="HOST", help="a further host name or IP address of the server")
    hosts = parser.parse_args().hosts
    here = Path(__file__).resolve().parent
    made = ensure_certificates(here, [socket.gethostname(), *hosts], now=datetime.now(UTC))
    for pair in (made.ca, made.server, made.peer, made.client):
        sys.stdout.write(f"{pair.certificate}\n{pair.key}\n")

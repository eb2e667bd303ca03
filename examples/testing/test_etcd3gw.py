"""Uses the test server with etcd3gw, a client library for etcd.

Run ``pip install etcd3gw`` and ``pytest test_etcd3gw.py``.
"""

import etcd3gw

from twistedkv.testing import ServerProcess


def test_greeting(etcd: ServerProcess) -> None:
    client = etcd3gw.client(
        host=etcd.host,
        port=etcd.port,
        protocol="https",
        ca_cert=etcd.ca_file,
        cert_cert=etcd.cert_file,
        cert_key=etcd.key_file,
    )
    client.session.trust_env = False  # otherwise REQUESTS_CA_BUNDLE or CURL_CA_BUNDLE overrides ca_cert
    client.put("greeting", "hello")
    assert client.get("greeting") == [b"hello"]

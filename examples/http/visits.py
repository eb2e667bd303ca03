"""Increments a counter with compare-and-swap, using requests and a client certificate.

Run ``python visits.py`` in the directory that contains the member's ``data`` directory.
"""

import requests

URL = "https://127.0.0.1:2379/kv"

session = requests.Session()
session.cert = ("data/pki/client.crt", "data/pki/client.key")
session.verify = "data/pki/ca.crt"
session.trust_env = False  # otherwise REQUESTS_CA_BUNDLE or CURL_CA_BUNDLE overrides session.verify


def increment(key: str) -> int:
    """Add one to a key, and return the new value. Retry if another client changes the key first."""
    while True:
        read = session.get(URL, params={"key": key}, timeout=10)
        if read.status_code == 404:
            count = 1
        else:
            read.raise_for_status()
            count = int(read.text) + 1
        unchanged = {"If-Match": read.headers["ETag"]}  # the ETag of a missing key is "0"
        write = session.put(URL, params={"key": key}, data=str(count), headers=unchanged, timeout=10)
        if write.status_code != 412:
            write.raise_for_status()
            return count


print(increment("visits"))

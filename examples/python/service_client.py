"""Sends a request to a random instance of the service ``demo``.

Start ``service_instance.py``, and then run ``python service_client.py``.
"""

import random
from urllib.request import urlopen

from twistedkv.client import BlockingClient

kv = BlockingClient()
catalog = kv.catalog("demo")

with urlopen(f"http://{random.choice(catalog.instances('demo')).address}") as response:
    print(response.status)  # 200

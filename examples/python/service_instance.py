"""A web server that is registered as an instance of the service ``demo`` while its health check passes.

Run ``python service_instance.py``. The instance is deregistered on Ctrl-C, or ten seconds after a crash.
"""

from wsgiref.simple_server import demo_app, make_server

from twistedkv.client import BlockingClient, Instance

kv = BlockingClient()

with make_server("127.0.0.1", 0, demo_app) as server:
    address = f"127.0.0.1:{server.server_port}"
    with kv.register(Instance("demo", address), check=f"tcp://{address}"):
        server.serve_forever()

"""Watches keys over one WebSocket of etcd's JSON gateway, and prints each change. It needs ``pip install wsproto``.

Run ``python watch.py KEY...`` in the directory that contains the member's ``data`` directory.
"""

import json
import socket
import ssl
import sys
from base64 import b64decode, b64encode
from urllib.parse import urlsplit

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

url = urlsplit("wss://127.0.0.1:2379/v3/watch")
context = ssl.create_default_context(cafile="data/pki/ca.crt")
context.load_cert_chain("data/pki/client.crt", "data/pki/client.key")
websocket = WSConnection(ConnectionType.CLIENT)

tcp = socket.create_connection((url.hostname, url.port or 443))
with context.wrap_socket(tcp, server_hostname=url.hostname) as connection:
    connection.sendall(websocket.send(Request(host=url.netloc, target=url.path)))
    text = ""
    while data := connection.recv(65536):
        websocket.receive_data(data)
        for event in websocket.events():
            if isinstance(event, AcceptConnection):
                for key in sys.argv[1:]:
                    request = {"create_request": {"key": b64encode(key.encode()).decode()}}
                    connection.sendall(websocket.send(TextMessage(json.dumps(request))))
            elif isinstance(event, TextMessage):
                text += event.data
                if not event.message_finished:
                    continue
                message, text = json.loads(text), ""
                result = message.get("result") or sys.exit(f"the watch has failed: {message}")
                if result.get("created"):
                    print("watching", flush=True)
                for change in result.get("events", []):
                    key, value = (b64decode(change["kv"].get(field, "")).decode() for field in ("key", "value"))
                    print(change.get("type", "PUT"), key, value, flush=True)

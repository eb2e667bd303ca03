"""What a user does with the package ``generated``, which openapi-python-client has made of /openapi.json.

Arguments: the member's URL, and the files of the CA, a client's certificate and its key. The member must be empty, and
have the user ``root`` with the password ``pw``. The certificate names no user.
"""

import json
import ssl
import sys
from base64 import b64decode, b64encode
from datetime import UTC, datetime
from io import BytesIO
from urllib.parse import parse_qs, urlsplit

import jsonschema
from generated import AuthenticatedClient, Client, models
from generated.api.directories import delete_directory, list_directory, list_keys
from generated.api.keys import delete_key, get_key, get_key_by_query, head_key, put_key, put_key_by_query
from generated.api.meta import get_description
from generated.api.transactions import run_transaction
from generated.models import ProblemCode
from generated.types import File

URL, CA, CERTIFICATE, KEY = sys.argv[1:]
ALL_BYTES = bytes(range(256))

tls = ssl.create_default_context(cafile=CA)
tls.load_cert_chain(CERTIFICATE, KEY)
settings = {"base_url": URL, "verify_ssl": tls, "raise_on_unexpected_status": True}
client = AuthenticatedClient(prefix="Basic", token=b64encode(b"root:pw").decode(), **settings)


def expect(seen, expected):
    assert seen == expected, f"{seen!r} is not {expected!r}"


def put(key, value, **parameters):
    return put_key.sync_detailed(key, client=client, body=File(BytesIO(value)), **parameters)


def get(key, **parameters):
    return get_key.sync(key, client=client, **parameters).payload.read()


def values():
    expect(put("greeting", b"hello").status_code, 201)
    replaced = put("greeting", ALL_BYTES)
    expect(replaced.status_code, 200)
    expect(get("greeting"), ALL_BYTES)
    expect(get("greeting", rev=int(replaced.headers["KV-Revision"]) - 1), b"hello")
    expect(head_key.sync_detailed("greeting", client=client).headers["KV-Version"], "2")
    expect(put("empty", b"").status_code, 201)
    expect(get("empty"), b"")
    expect(put("expiring", b"1", ttl="24h").headers["KV-TTL"], "86400")


def names():
    for key in ["a/b/c", "/leading", "trailing/", "a//b", "a/../b", "what? 100% #1+ü"]:
        expect(put(key, key.encode()).status_code, 201)
        expect(get(key), key.encode())
        expect(get_key_by_query.sync(client=client, key=key).payload.read(), key.encode())
    put_key_by_query.sync(client=client, key="..", body=File(BytesIO(b"dots")))  # httpx would remove it from a path
    expect([each.key for each in list_keys.sync(client=client, prefix=".").keys], [".."])


def conditions():
    first = put("lock", b"ann", if_none_match="*").headers["ETag"]
    expect(put("lock", b"bob", if_none_match="*").parsed.code, ProblemCode.PRECONDITION_FAILED)
    expect(get_key.sync_detailed("lock", client=client, if_none_match=first, wait="10ms").status_code, 304)
    second = put("lock", b"bob", if_match=first).headers["ETag"]
    expect(get("lock", if_none_match=first, wait=3600), b"bob")
    expect(delete_key.sync("lock", client=client, if_match=first).code, ProblemCode.PRECONDITION_FAILED)
    expect(delete_key.sync_detailed("lock", client=client, if_match=second).status_code, 204)


def directories():
    for name in ["1", "2", "3", "4", "folder/5"]:
        put(f"app/flags/{name}", ALL_BYTES)
    pages = [list_directory.sync_detailed("app/flags", client=client, limit=2)]
    put("app/flags/9", b"is newer than the first page")
    while pages[-1].parsed.more:
        link = parse_qs(urlsplit(pages[-1].headers["Link"].strip("<").partition(">")[0]).query)
        position = {"rev": int(link["rev"][0]), "start": link["start"][0]}
        pages.append(list_directory.sync_detailed("app/flags", client=client, limit=2, **position))
    expect([[each.key[-1] for each in page.parsed.keys] for page in pages], [["1", "2"], ["3", "4"], []])
    expect(b64decode(pages[0].parsed.keys[0].value_base64), ALL_BYTES)
    expect([each.prefix for each in pages[-1].parsed.folders], ["app/flags/folder/"])
    expect(len(list_directory.sync("app", client=client, recursive=True).keys), 6)
    expect(delete_directory.sync("app", client=client, recursive=True).deleted, 6)


def transactions():
    transaction = models.Transaction(
        if_=[models.Condition(key="stock", version=1, operator=models.ConditionOperator("<"))],
        then=[models.PutOperation(op="put", key="stock", value="3")],
        else_=[models.GetOperation(op="get", key="stock"), models.DeleteOperation(op="delete", prefix="sto")],
    )
    first = run_transaction.sync(client=client, body=transaction)
    expect((first.succeeded, first.results), (True, [models.PutResult(op="put")]))
    second = run_transaction.sync(client=client, body=transaction)
    read, deleted = second.results
    expect((second.succeeded, read.value, read.mod_revision, deleted.deleted), (False, "3", first.revision, 1))


def events():
    """The generated functions wait for the end of a response, so the stream is read with their HTTP client."""
    before = int(put("watched/a", b"1").headers["KV-Revision"]) - 1
    delete_key.sync("watched/a", client=client)
    components = get_description.sync(client=client)["components"]
    headers = {"Accept": "text/event-stream", "Last-Event-ID": str(before)}
    with client.get_httpx_client().stream("GET", "/kv/watched/", headers=headers) as response:
        data = (json.loads(line.removeprefix("data: ")) for line in response.iter_lines() if line.startswith("data: "))
        for schema in ["ReadyEvent", "Entry", "DeleteEvent"]:
            jsonschema.validate(next(data), {"$ref": f"#/components/schemas/{schema}", "components": components})


def errors():
    expect(get_key.sync("missing", client=client).code, ProblemCode.NOT_FOUND)
    expect(head_key.sync_detailed("missing", client=client).status_code, 404)
    expect(get_key.sync("greeting", client=client, at=datetime(2000, 1, 1, tzinfo=UTC)).code, ProblemCode.NOT_FOUND)
    expect(get_key.sync("greeting", client=client, rev=10**9).code, ProblemCode.FUTURE_REVISION)
    expect(put("greeting", b"", ttl="soon").parsed.code, ProblemCode.INVALID_REQUEST)
    expect(get_key.sync("greeting", client=Client(**settings)).code, ProblemCode.PERMISSION_DENIED)
    expect(get_key.sync("greeting", client=AuthenticatedClient(token="a.1", **settings)).status, 401)


for step in [values, names, conditions, directories, transactions, events, errors]:
    step()
    print(step.__name__)

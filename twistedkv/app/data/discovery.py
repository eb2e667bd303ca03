"""Discovery through another cluster (``--discovery-token``), where the members of a new cluster find each other.

The operator sets the key ``/_etcd/registry/TOKEN/_config/size`` to the number of members. Each member adds a key with
its name and URLs, and waits until there are enough members. The first members to register create the cluster.

Source: etcd 3.6 ``server/etcdserver/api/v3discovery/discovery.go``.
"""

from typing import Final

from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.client.client import Client
from twistedkv.client.transport.channel import PING_INTERVAL_S, Channel
from twistedkv.client.transport.endpoints import ConnectError, Endpoint, SettingNames
from twistedkv.config.options import Config
from twistedkv.config.urls import InitialCluster, parse_cluster
from twistedkv.errors import KVError
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.scheduling.reactor import Reactor
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.state.cluster.members import member_id

RETRY_S: Final = 2.0

_PREFIX: Final = "/_etcd/registry"

_log = Logger()


async def register(config: Config, reactor: Reactor) -> InitialCluster:
    """Register this member, and wait for the others, however long they take.

    Raises:
        BootstrapError: the new cluster already has all its members, or the token is not registered correctly.
    """
    try:
        client = Client.over(_channel(config, reactor))
    except ValueError as error:
        raise BootstrapError(f"invalid --discovery-endpoints: {error}") from error
    try:
        while True:
            try:
                return await _register(config, client)
            except ConnectError as error:
                _log.warn("cannot reach the discovery service, retrying: {error}", error=error)
            await deferLater(reactor, RETRY_S)
    except KVError as error:
        raise BootstrapError(f"the discovery service refuses the request: {error}") from error
    finally:
        await client.close()


def _channel(config: Config, reactor: Reactor) -> Channel:
    """Create the connection to the other cluster.

    Raises:
        ValueError: an endpoint is invalid.
    """
    tls = TLSConfig(config.discovery_cert, config.discovery_key, config.discovery_cacert)
    verify = not config.discovery_insecure_skip_tls_verify
    secure = tls != TLSConfig() or not verify or not config.discovery_insecure_transport
    user, _, password = config.discovery_user.partition(":")
    return Channel(
        [Endpoint.parse(text, secure) for text in config.discovery_endpoints],
        reactor,
        tls,
        verify,
        user,
        config.discovery_password or password,
        timeout_s=config.discovery_request_timeout_s,
        connect_timeout_s=config.discovery_dial_timeout_s,
        ping_interval_s=max(config.discovery_keepalive_time_s, PING_INTERVAL_S),
        ping_timeout_s=config.discovery_keepalive_timeout_s,
        setting_names=SettingNames("--discovery-cacert", "--discovery-cert and --discovery-key"),
    )


async def _register(config: Config, client: Client) -> InitialCluster:
    directory = f"{_PREFIX}/{config.discovery_token}"
    size = _size(await client.get(f"{directory}/_config/size"), config.discovery_token)
    urls = config.initial_advertise_peer_urls
    own = f"{directory}/members/{member_id(map(str, urls), config.discovery_token):x}"
    registered = await client.get_prefix(f"{directory}/members/")
    _check_position(registered, own, size)
    await client.put(own, str(InitialCluster({config.name: urls})))
    registered = await client.get_prefix(f"{directory}/members/")
    async with client.watch(prefix=f"{directory}/members/", revision=registered.revision + 1) as changes:
        while len(registered) < size:
            _log.info("waiting for members: {count} of {size} have registered", count=len(registered), size=size)
            await anext(aiter(changes))
            registered = await client.get_prefix(f"{directory}/members/")
    _check_position(registered, own, size)
    text = ",".join(pair.value.decode(errors="replace") for pair in _in_order(registered)[:size])
    try:
        return parse_cluster(text)
    except ValueError as error:
        raise BootstrapError(f"the discovery service has invalid members, {text!r}: {error}") from error


def _size(found: KeyValue | None, token: str) -> int:
    """The number of members that the operator has set."""
    if found is None:
        raise BootstrapError(
            f"the discovery service does not know the token {token!r}: set {_PREFIX}/{token}/_config/size"
        )
    if not found.value.isdigit() or not int(found.value):
        raise BootstrapError(f"{found.key.decode()} in the discovery service is not a number of members")
    return int(found.value)


def _in_order(registered: list[KeyValue]) -> list[KeyValue]:
    return sorted(registered, key=lambda pair: pair.create_revision)


def _check_position(registered: list[KeyValue], own: str, size: int) -> None:
    """Check that this member is one of the first ``size``, or would be the next."""
    earlier = [pair.key.decode() for pair in _in_order(registered)]
    if (earlier.index(own) if own in earlier else len(earlier)) >= size:
        raise BootstrapError("discovery: cluster is full")

"""The tokens that clients receive when they log in and send with each request.

Simple tokens are random. All members get them from the log, and store them only in memory. A JSON Web Token contains
the user's name and a signature, so members do not store it, and other programs can issue tokens, too.

A token only names a user, who has the roles that are stored in the cluster. Groups of an external identity provider
have no counterpart.

Source: etcd ``server/auth/simple_token.go``, ``jwt.go`` and ``options.go``.
"""

import hashlib
import re
import secrets
import sys
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

from twistedkv.config.memoryaccount import MemoryAccount, Part
from twistedkv.errors import Code, RPCError
from twistedkv.files.home import expand_home
from twistedkv.gocompat.durations import parse_duration_s
from twistedkv.state.apply import Applier
from twistedkv.state.auth.caller import Caller

DEFAULT_TTL_S: Final = 300.0
MAX_TOKENS: Final = 250_000  # The maximum number of simple tokens. A memory limit lowers it.

_TOKEN_BYTES: Final = 300
_LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_PREFIX_LETTERS: Final = 16
_JWT_METHODS: Final = (*(f"{kind}{bits}" for kind in ("HS", "RS", "PS", "ES") for bits in (256, 384, 512)), "EdDSA")
_LOGIN: Final = "twistedkv_login"  # The name of our own claim. See SignedTokens.
_PRIVATE_KEY: Final = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----", re.DOTALL)


class TokenOptionError(ValueError):
    """``--auth-token`` is invalid. The message is one line that gives the reason."""


class TokenProvider(Protocol):
    """Issues tokens, and maps them to users."""

    def prefix(self) -> str:
        """Return the random part of a new token, which is written to the log."""

    def issue(self, user: str, token: str, state: Applier) -> str:
        """Issue a token to a user. Every member calls this when it applies the log entry of a login.

        Args:
            token: the prefix, a dot, and the index of the previous log entry.
        """

    def owner(self, token: str, state: Applier) -> Caller | None:
        """Return the user of a token; None if it is invalid."""

    def login_index(self, token: str, state: Applier) -> int:
        """Return the index of the log entry of a token's login; 0 if no entry can make the token valid."""

    def forget(self, user: str) -> None:
        """Invalidate the tokens of ``user``."""

    def clear(self) -> None:
        """Invalidate all tokens, because authentication was disabled."""


@dataclass(slots=True)
class _Login:
    """The state of a simple token that is in use."""

    caller: Caller
    used_s: float  # The time of the token's last use.


class SimpleTokens:
    """Random tokens. On each member, a token expires when it has not been used there for a while.

    Beyond :data:`MAX_TOKENS`, the token that was unused for the longest time expires early. Its client logs in again.

    Args:
        seconds: the monotonic time.
        ttl_s: time from the last use of a token until it expires.
    """

    def __init__(
        self, seconds: Callable[[], float], ttl_s: float = DEFAULT_TTL_S, memory: MemoryAccount | None = None
    ) -> None:
        self._seconds = seconds
        self._memory = memory or MemoryAccount()
        self._memory.add(Part.CACHE, lambda: _TOKEN_BYTES * len(self._logins))
        self._ttl_s = ttl_s
        self._logins: OrderedDict[str, _Login] = OrderedDict()  # The logins by token, least recently used first.

    @property
    def count(self) -> int:
        """How many tokens are stored."""
        return len(self._logins)

    def prefix(self) -> str:
        return "".join(secrets.choice(_LETTERS) for _ in range(_PREFIX_LETTERS))

    def issue(self, user: str, token: str, state: Applier) -> str:
        now_s = self._seconds()
        self._logins[token] = _Login(Caller(sys.intern(user)), now_s)  # All tokens of a user share the name.
        self._drop_unused(now_s)
        return token

    def owner(self, token: str, state: Applier) -> Caller | None:
        login = self._logins.get(token)
        if login is None:
            return None
        now_s = self._seconds()
        if now_s - login.used_s > self._ttl_s:
            del self._logins[token]
            return None
        login.used_s = now_s
        self._logins.move_to_end(token)
        if login.caller.revision != state.auth.revision:
            login.caller = Caller(login.caller.user, state.auth.revision)
        return login.caller

    def login_index(self, token: str, state: Applier) -> int:
        return _index_of(token)

    def forget(self, user: str) -> None:
        self._logins = OrderedDict((token, login) for token, login in self._logins.items() if login.caller.user != user)

    def clear(self) -> None:
        self._logins.clear()

    def _drop_unused(self, now_s: float) -> None:
        while self._logins:
            oldest = next(iter(self._logins.values()))
            if len(self._logins) <= self._memory.limit.scaled(MAX_TOKENS) and now_s - oldest.used_s <= self._ttl_s:
                return
            self._logins.popitem(last=False)


@dataclass(frozen=True, slots=True, repr=False)  # The keys must not appear in logs.
class SignedTokens:
    """JSON Web Tokens with etcd's claims ``username``, ``revision`` and ``exp``.

    The auth revision alone does not end a token: administrative calls ignore it, and a restore sets it back. So the
    tokens that a member issues also describe their login. They are valid only while the user has the same password, and
    until a restore begins a new series. A cluster has no series in its first moments, or while etcd leads it.
    """

    wall_s: Callable[[], float]  # The time of day.
    method: str  # The signature algorithm, such as RS256.
    signing_key: Any  # This is None if this member can only verify tokens.
    verifying_key: Any  # The public key. For HMAC, it is the same as signing_key.
    ttl_s: float

    def prefix(self) -> str:
        return ""

    def issue(self, user: str, token: str, state: Applier) -> str:
        import jwt

        if self.signing_key is None:
            raise RPCError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
        claims = {"username": user, "revision": state.auth.revision, "exp": int(self.wall_s() + self.ttl_s)}
        login = {"token": token, "password_id": _password_id(user, state), "series": state.series}
        return jwt.encode(claims | {_LOGIN: login}, self.signing_key, self.method)

    def owner(self, token: str, state: Applier) -> Caller | None:
        claims = self._claims(token, state)
        user, claimed = claims.get("username"), claims.get("revision")
        if not isinstance(user, str) or not isinstance(claimed, (int, float)) or claimed < 0:
            return None
        if _LOGIN in claims and claims[_LOGIN]["password_id"] != _password_id(user, state):
            return None
        return Caller(user, int(claimed))

    def login_index(self, token: str, state: Applier) -> int:
        login = self._claims(token, state).get(_LOGIN)
        return _index_of(login["token"]) if login else 0

    def forget(self, user: str) -> None:
        """Does nothing: :meth:`owner` notices the change of the user."""

    def clear(self) -> None:
        """Does nothing: the auth revision has risen, which makes the tokens invalid for keys."""

    def _claims(self, token: str, state: Applier) -> dict[str, Any]:
        """The claims of a token; none if it has expired, is from before a restore, or has a wrong signature."""
        import jwt

        try:
            claims = jwt.decode(token, self.verifying_key, [self.method], {"verify_aud": False, "verify_sub": False})
        except jwt.PyJWTError:
            return {}
        series = claims.get(_LOGIN, {}).get("series")
        return {} if series and state.series and series != state.series else claims


def _password_id(name: str, state: Applier) -> str:
    """A value that changes whenever a user's password is set. Without the salt, it does not help to guess that."""
    user = state.auth.find(name)
    return "" if user is None else hashlib.blake2b(user.password, digest_size=16).hexdigest()


def _index_of(token: str) -> int:
    _, dot, index = token.partition(".")
    return int(index) + 1 if dot and index.isdecimal() and len(index) < 20 else 0


def open_tokens(
    option: str,
    ttl_s: float,
    seconds: Callable[[], float],
    wall_s: Callable[[], float],
    memory: MemoryAccount | None = None,
) -> TokenProvider:
    """Create the kind of tokens that ``--auth-token`` selects.

    Args:
        option: ``simple``, or ``jwt`` with its settings, such as ``jwt,sign-method=RS256,priv-key=a.key,ttl=10m``.
        ttl_s: the TTL of simple tokens.
        seconds: the monotonic time.
        wall_s: the time of day.

    Raises:
        TokenOptionError: the option is invalid.
    """
    kind, *parts = option.split(",")
    if kind in ("", "simple"):
        return SimpleTokens(seconds, ttl_s, memory)
    if kind != "jwt":
        raise TokenOptionError(f"--auth-token: {kind!r} is neither simple nor jwt")
    settings = dict(part.partition("=")[::2] for part in parts)
    unknown = settings.keys() - {"sign-method", "pub-key", "priv-key", "ttl"}
    if unknown:
        raise TokenOptionError(f"--auth-token: {', '.join(sorted(unknown))} is not a setting of jwt")
    method = settings.get("sign-method", "")
    if method not in _JWT_METHODS:
        raise TokenOptionError(f"--auth-token: sign-method must be one of {', '.join(_JWT_METHODS)}")
    try:
        jwt_ttl_s = parse_duration_s(settings["ttl"]) if settings.get("ttl") else DEFAULT_TTL_S
    except ValueError:
        raise TokenOptionError("--auth-token: ttl must be a duration such as 5m") from None
    import jwt

    try:
        signing_key, verifying_key = _load_keys(method, settings)
        if signing_key is not None:
            jwt.encode({}, signing_key, method)  # Fails if the key cannot be used with this method.
    except (OSError, ValueError, TypeError, jwt.PyJWTError) as error:
        raise TokenOptionError(f"--auth-token: {error}") from error
    return SignedTokens(wall_s, method, signing_key, verifying_key, jwt_ttl_s)


def _load_keys(method: str, settings: Mapping[str, str]) -> tuple[Any, Any]:
    """The keys to sign and to verify with.

    Raises:
        OSError, ValueError, TypeError: a key is missing, unreadable or of the wrong kind.
    """
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    private, public = (expand_home(settings.get(name, "")) for name in ("priv-key", "pub-key"))
    if method.startswith("HS"):
        if not private:
            raise ValueError(f"{method} needs priv-key, a file with the secret")
        secret = Path(private).read_bytes()
        return secret, secret
    if not private and not public:
        raise ValueError(f"{method} needs priv-key, or pub-key to verify only")
    private_kind, public_kind = {
        "ES": (EllipticCurvePrivateKey, EllipticCurvePublicKey),
        "Ed": (Ed25519PrivateKey, Ed25519PublicKey),
    }.get(method[:2], (RSAPrivateKey, RSAPublicKey))
    try:
        signing = load_pem_private_key(Path(private).read_bytes(), None) if private else None
    except ValueError as error:
        raise ValueError(f"{private} has no private key in PEM format") from error
    verifying = _public_key(Path(public)) if public else None
    if not isinstance(signing, private_kind | None) or not isinstance(verifying, public_kind | None):
        raise ValueError(f"the key is not of the kind that {method} needs")
    if signing is not None:
        if verifying is not None and signing.public_key() != verifying:
            raise ValueError("priv-key and pub-key do not belong together")
        verifying = signing.public_key()
    return signing, verifying


def _public_key(path: Path) -> Any:
    """The public key in a file, or that of its first certificate. The file may have a private key, too.

    Raises:
        OSError, ValueError: the file is unreadable, or has neither a public key nor a certificate.
    """
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_public_key
    from cryptography.x509 import load_pem_x509_certificate

    content = _PRIVATE_KEY.sub(b"", path.read_bytes())  # Only the first key in a file is found.
    with suppress(ValueError, UnsupportedAlgorithm):
        return load_pem_public_key(content)
    try:
        return load_pem_x509_certificate(content).public_key()
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ValueError(f"{path} has no public key or certificate in PEM format") from error

"""Guesses whether a value is a secret, so that it can be kept off the screen. This is no access control.

The rule is a list of steps for names, and one for values. The console's page gets both from :func:`as_javascript`, so
the patterns must mean the same in JavaScript: no possessive quantifiers, inline flags or whitespace class.
"""

import json
import re
import unicodedata
from typing import Final, Literal, NamedTuple

# The words that make a key a secret, however they are joined to it: "apikey", "tls/key", "ssh_keys".
_KINDS: Final = (
    "api|access|account|private|priv|secret|signing|encryption|master|license|auth|hmac|jwt|ssh|tls|ssl|aws|stripe"
)
# These are often run together with a short word for a secret: "dbpass", "rootpw", "bottoken".
_OWNERS: Final = (
    "db|pg|sql|mysql|redis|smtp|mail|ftp|root|admin|user|bind|key|store|refresh|session|bot|github|slack|vault"
)
# No list has all vendors, so any other "x_key" is a secret too, unless it is a term of data models or an example.
_TERMS: Final = (
    "sort|primary|foreign|partition|shard|sharding|range|row|index|unique|composite|lookup|cache|routing|group|"
    "idempotency|object|map|lock|leader|election|label|topology|hot|shortcut|public|pub|publishable|per|by"
)
_EXAMPLES: Final = "a|my|the|some|other|another|new|old|first|last|next|start|end|test|example|sample|foo"
_STAGES: Final = r"live|test|prod|production|staging|dev|old|new|v?\d+"
# A name that ends with one of these is a setting about secrets, as in "password_min_length".
_PROPERTIES: Final = (
    "length|len|size|count|limit|ttl|lifetime|timeout|interval|expiry|expiration|expires[-_. ]in|(min|max)[-_. ]age|"
    "days|hours|minutes|seconds|attempts|retries|rounds|iterations|cost|algorithm|complexity|"
    "chars|characters|digits?|symbols?|uppercase|lowercase|enabled|disabled|required"
)
# Long words such as "secret" also count inside another word, as in "clientsecretid", except in these.
_ORDINARY: Final = (
    "secret(ar(y|ie|[ií][ao]|ia[lt]|iado)|aire|ion|ive|ively|iveness|ly|ory|ed|ing)|credential(ed|l?ing)|"
    f"key(board|note|stroke|words)|passwordless(?=([-_. /]({_PROPERTIES}))?$)"
)
# Password, secret and token in other languages. Accents and spaces are optional.
_FOREIGN: Final = (
    "密码|密碼|口令|密钥|密鑰|秘钥|私钥|私鑰|金鑰|秘密|秘密鍵|机密|機密|凭据|凭证|憑證|令牌|權杖|パスワード|"
    "暗証番号|シークレット|トークン|비밀|비밀 번호|비밀 키|암호|패스워드|시크릿|토큰|пароль|пароли|паролі|пароля|"
    "секретный ключ|таємниця|κωδικός πρόσβασης|كلمة المرور|كلمة مرور|كلمة السر|رمز الوصول|رمز مميز|الرمز المميز|"
    "رمز عبور|סיסמה|पासवर्ड|कूटशब्द|गुप्त|रहस्य|सीक्रेट|टोकन|รหัสผ่าน|ความลับ|โทเค็น|passwört|passwörter|kenn wort|"
    "geheimnis|zugangstoken|zugriffstoken|wachtwoord|mot de passe|mots de passe|secrète|contraseña|secreto|secreta|"
    "palavra passe|segredo|segreto|parola d ordine|lösenord|adgangskode|salasana|jelszó|gizli anahtar|mật khẩu|"
    "mã thông báo|kata sandi|kata laluan|rahasia"
)
# These count only as whole words, because "clave" is also in "enclave", and "haslo" in "haslock".
_FOREIGN_WORDS: Final = (
    "geheim|jeton|mdp|clave|senha|gettone|hasło|hasła|haslo|sekret|heslo|passord|şifre|şifresi|parola|parolas\u0131|"
    "parolasi|gizli|belirteç|bí mật|sandi|секрет|секреты|секрети|токен|токены|токени|سر|السر|سري|السري|رمز|توكن"
)
_LETTER: Final = r"[a-z\u0430-\u044f\u0621-\u064a]"  # Latin, Cyrillic and Arabic.


def _any_of(words: str, step: int = 1) -> str:
    """A pattern for the words. With a step of -1, it finds them in reversed text."""
    forms = {c: f"[{c}{unicodedata.normalize('NFD', c)[0]}]" for c in words if "à" <= c <= "ỹ"} | {
        " ": "[-_. '\u2019]?"
    }
    return "".join(forms.get(character, character) for character in words[::step])


class _Step(NamedTuple):
    """Changes the text for the following steps, or finds a secret in it."""

    action: Literal["find", "replace", "lower", "reverse"]
    pattern: re.Pattern[str] = re.compile("")
    replacement: str = ""


def _find(pattern: str) -> _Step:
    return _Step("find", re.compile(pattern, re.ASCII))


def _replace(pattern: str, replacement: str) -> _Step:
    return _Step("replace", re.compile(pattern, re.ASCII), replacement)


# Typographic punctuation becomes ASCII, and separate accents go.
_SPELLING: Final = (*map(_replace, "\uff1a\uff1d\u3000\xa0\u202f”İ", ':=   "I'), _replace("[\u0300-\u036f]", ""))
_SECRET_WORD: Final = _find(
    rf"passw(or)?d|pass(phrase|code)|secret|credential|(api|access|private|signing|encryption)[-_. ]?key|\.key$"
    rf"|(^|[^a-z])(({_KINDS}|{_OWNERS})?(pass|ps?wd?s?|tokens?)|dsns?|creds|psk|id_(rsa|ed25519)$"
    rf"|connection[-_. ]?strings?|({_KINDS})[-_. /]?keys?)([^a-z]|$)"
)
_NAME_STEPS: Final = (
    *_SPELLING,
    _replace(" ", "_"),  # From here on, a space is the start of a word in camelCase.
    _replace(r"(?<=[a-z\u0430-\u044f])(?=[A-Z\u0410-\u042f])|(?<=[A-Z0-9])(?=Pass|Ps?w|Token|Dsn|Key)", " "),
    _Step("lower"),
    _replace(rf"({_ORDINARY})s?(?![a-z])", "x"),
    # Only a word in the singular may be a folder: "passwords/" holds secrets, and "password/" may hold settings.
    _replace(
        rf"((passw(or)?d|passphrase|pw|secret|credential|token|key)s?[-_. ]|(password|token)/)"
        rf"([a-z]+[-_. /]){{0,3}}({_PROPERTIES})([-_. ]m?s)?$|(min|max)[-_. ]tokens$",
        "/",
    ),
    _SECRET_WORD,
    _find(
        rf"(?:{_any_of(_FOREIGN)}|(?<!{_LETTER})(?:{_any_of(_FOREIGN_WORDS)})s?(?!{_LETTER}))"
        rf"(?![-_. ]([a-z]+[-_. /]){{0,3}}({_PROPERTIES})$)"
    ),
    _replace(rf"((^|[^a-z])({_TERMS})|(^|/)({_EXAMPLES}))[-_. ]key", "/"),
    _find(rf"[a-z0-9][-_. ]key\d*([-_. ]({_STAGES}))?(/|$)"),
    _replace(" ", ""),  # A capital letter may also be inside a word, as in "seCret".
    _SECRET_WORD,
)

_VALUE: Final = r"""[ \t]*\\?["']?(?!(true|false|null)\b)[^ \t-\r"'\\,;&{\[]"""
_IS_SET: Final = rf"""(?=\\?["']?[ \t]*[=:]{_VALUE})"""
_AFTER_KIND: Final = "|".join(f"(?<={kind}key)|(?<={kind}[-_.]key)" for kind in _KINDS.split("|"))
# Each pattern begins with plain text, which makes the search ten times as fast.
_VALUE_STEPS: Final = (
    *_SPELLING,
    _Step("lower"),
    # A URL with a password. A password may contain a slash, but then it must not look like a port.
    _find(r"""://[^ \t-\r/:"\[]*:([^ \t-\r/@"]+|(?!\d+[/,])[^ \t-\r:@"]+)@(?!sha256:)"""),
    _find(r"@(tcp|unix)\("),  # MySQL's driver for Go
    _find(r"jdbc:oracle:\w+:\w+/"),
    _find(r"private key( block)?-----"),
    # This matches connection strings, and fields of files.
    _find(rf"pass(word|wd|phrase|(?<![a-z]pass)(?<!proxy_pass)){_IS_SET}"),
    _find(rf"pw(d|(?!==)){_IS_SET}"),  # Base64 may end with "pw==".
    _find(rf"dsn{_IS_SET}"),
    _find(rf"secret{_IS_SET}"),
    _find(rf"token{_IS_SET}"),
    _find(rf"key(-data{_IS_SET}|{_IS_SET}({_AFTER_KIND}))"),
    _find(r"k_(live|test)_(?<=[sr]k_...._)\w{8}"),  # Stripe
    _find(r"gh[pousr]_[a-z0-9]{36}"),  # GitHub
    _find(r"bearer [\w.~+/-]{20}"),
    # Trying the foreign words backwards from each assignment is much faster than searching for them.
    _replace(rf"[=:](?!{_VALUE})", "\n"),
    _Step("reverse"),
    _find(
        rf"""[=:][ \t]*["']?\\?(?![\t -@])(?:{_any_of(_FOREIGN, -1)}|(?:{_any_of(_FOREIGN_WORDS, -1)})(?!{_LETTER}))"""
    ),
)


def looks_secret(key: bytes, value: bytes) -> bool:
    """Whether the name of a key or its value suggests a secret. The time is linear in their lengths."""
    return _finds_secret(_NAME_STEPS, key) or _finds_secret(_VALUE_STEPS, value)


def as_javascript() -> str:
    """The steps as a module for the console's ``static/shared/secrets.js``."""
    return "".join(
        f"export const {name} = {json.dumps(steps, default=lambda pattern: pattern.pattern)};\n"
        for name, steps in (("NAME_STEPS", _NAME_STEPS), ("VALUE_STEPS", _VALUE_STEPS))
    )


def _finds_secret(steps: tuple[_Step, ...], data: bytes) -> bool:
    text = data.decode("raw_unicode_escape" if data.isascii() else "utf-8", "replace")  # ASCII may have JSON's escapes.
    for action, pattern, replacement in steps:
        if action == "replace":
            text = pattern.sub(replacement, text)
        elif action != "find":
            text = text.lower() if action == "lower" else text[::-1]
        elif pattern.search(text):
            return True
    return False

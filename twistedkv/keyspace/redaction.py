"""Guesses whether a value is a secret, so that it can be kept off the screen. This is no access control.

The console's page has the same rules in ``static/shared/secrets.js``. ``tests/support/security/secrecy.py`` has the
cases that both must pass.
"""

import re
import unicodedata
from typing import Final

# The words that make a key a secret, however they are joined to it: "apikey", "tls/key", "ssh_keys".
_KINDS: Final = (
    "api|access|account|private|secret|signing|encryption|master|license|auth|hmac|jwt|ssh|tls|ssl|aws|stripe"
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


_WORD_START: Final = re.compile(r"(?<=[a-z\u0430-\u044f])(?=[A-Z\u0410-\u042f])")
_SECRET_NAME: Final = re.compile(
    rf"passw(or)?d|passphrase|secret|credential|(api|access|private|signing|encryption)[-_. ]?key|\.key$"
    rf"|(^|[^a-z])(pass|pwd|dsn|tokens?|connection[-_. ]?strings?|({_KINDS})[-_. /]?keys?)([^a-z]|$)"
)
_NAMED_KEY: Final = re.compile(rf"[a-z0-9][-_. ]key([-_. ]({_STAGES}))?(/|$)")
# Only a word in the singular may be a folder: "passwords/" holds secrets, and "password/" may hold settings.
_SETTING: Final = re.compile(
    rf"((passw(or)?d|passphrase|secret|credential|token|key)s?[-_. ]|(password|token)/)"
    rf"([a-z]+[-_. /]){{0,3}}({_PROPERTIES})([-_. ]m?s)?$|(min|max)[-_. ]tokens$"
)
_FOREIGN_NAME: Final = re.compile(
    rf"(?:{_any_of(_FOREIGN)}|(?<!{_LETTER})(?:{_any_of(_FOREIGN_WORDS)})s?(?!{_LETTER}))"
    rf"(?![-_. ]([a-z]+[-_. /]){{0,3}}({_PROPERTIES})$)"
)
_HARMLESS_KEY: Final = re.compile(rf"((^|[^a-z])({_TERMS})|(^|/)({_EXAMPLES}))[-_. ]key")

_IS_SET: Final = r"""(?=\\?["']?[ \t]*[=:][ \t]*\\?["']?(?!(true|false|null)\b)[^\s"'\\,;&{\[])"""
_ASSIGNED: Final = re.compile(_IS_SET, re.ASCII)
# For reversed values. Trying the words only at each colon and equals sign is much faster than searching for them.
_FOREIGN_FIELD: Final = re.compile(
    rf"""[=:][ \t]*+["']?+\\?+(?![ -@])(?:{_any_of(_FOREIGN, -1)}|(?:{_any_of(_FOREIGN_WORDS, -1)})(?!{_LETTER}))"""
)
_AFTER_KIND: Final = "|".join(f"(?<={kind}key)|(?<={kind}[-_.]key)" for kind in _KINDS.split("|"))
# For values in lower case. Each begins with plain text, which makes the search ten times as fast.
_SECRET_VALUES: Final = tuple(
    re.compile(pattern, re.ASCII)
    for pattern in (
        # A URL with a password. A password may contain a slash, but then it must not look like a port.
        r"""://[^\s/:"\[]*:([^\s/@"]+|(?!\d+[/,])[^\s:@"]+)@(?!sha256:)""",
        r"@(tcp|unix)\(",  # MySQL's driver for Go
        r"jdbc:oracle:\w+:\w+/",
        r"private key( block)?-----",
        # This matches connection strings, and fields of files.
        rf"pass(word|wd|phrase|(?<![a-z]pass)(?<!proxy_pass)){_IS_SET}",
        rf"pwd{_IS_SET}",
        rf"dsn{_IS_SET}",
        rf"secret{_IS_SET}",
        rf"token{_IS_SET}",
        rf"key(-data{_IS_SET}|{_IS_SET}({_AFTER_KIND}))",
        r"k_(live|test)_(?<=[sr]k_...._)\w{8}",  # Stripe
        r"gh[pousr]_[a-z0-9]{36}",  # GitHub
        r"bearer [\w.~+/-]{20}",
    )
)


def looks_secret(key: bytes, value: bytes) -> bool:
    """Whether the name of a key or its value suggests a secret. The time is linear in their lengths."""
    if _name_looks_secret(_text(key)):
        return True
    lowered = _text(value).lower()
    if any(_ASSIGNED.match(lowered, len(lowered) - at.start() - 1) for at in _FOREIGN_FIELD.finditer(lowered[::-1])):
        return True
    return any(pattern.search(lowered) for pattern in _SECRET_VALUES)


def _text(data: bytes) -> str:
    """Decode UTF-8, or ASCII with JSON's escapes. Separate accents go, and typographic punctuation becomes ASCII."""
    text = data.decode("raw_unicode_escape" if data.isascii() else "utf-8", "replace")
    for special, plain in zip("\uff1a\uff1d\u3000\xa0\u202f”İ", ':=   "I', strict=True):
        text = text.replace(special, plain)
    return text if text.isascii() else re.sub("[\u0300-\u036f]", "", text)


def _name_looks_secret(name: str) -> bool:
    words, is_setting = _SETTING.subn("/", _WORD_START.sub("_", name).lower())
    if _SECRET_NAME.search(words) or (not is_setting and _SECRET_NAME.search(name.lower())):
        return True
    return bool(_FOREIGN_NAME.search(words) or _NAMED_KEY.search(_HARMLESS_KEY.sub("/", words)))

"""What counts as a secret. The rules in Python and those in the console's page must both pass these cases."""

from typing import Final

_WORDS: Final = (
    *(
        "密码",
        "密碼",
        "数据库密码",
        "令牌",
        "パスワード",
        "秘密鍵",
        "비밀번호",
        "토큰",
        "пароль",
        "секрет",
        "токен",
        "таємниця",
    ),
    *("Passwort", "Kennwort", "Geheimnis", "mot de passe", "motDePasse", "jeton", "clé_secrète", "contraseña"),
    *("contrasena", "contrasen\u0303a", "clave", "senha", "segredo", "parola d'ordine", "wachtwoord", "hasło", "haslo"),
    *(
        "şifre",
        "ŞİFRE",
        "sifre",
        "كلمة المرور",
        "سر",
        "पासवर्ड",
        "mật khẩu",
        "mat_khau",
        "kata_sandi",
        "ПарольДоступа_Токен",
    ),
)
_SPELLINGS: Final = (*_WORDS, *(word.upper() for word in _WORDS))

SECRET_NAMES: Final = (
    *("db/password", "PASSWD", "dbPass", "secrets/a", "app/token", "sentry_dsn", "apikey", "server.key"),
    *("stripe_key", "STRIPE_KEY", "stripeKey", "stripe/key", "stripe_test_key", "stripe_keys/1", "tls/key"),
    *("mailgun-key", "/app/openai_key/prod", "maps_key_live", "twilio_key_2", "sort_key/vendor_key"),
    *("resort_key", "db/connectionString"),
    *("secrets/token_ttl", "passwords/rate_limit", "password_ttl/admin", "password_reset_token", "password_discount"),
    *("secret_key_age", "password_max", "password_policy/admin_password", "token_limit_secret"),
    *("DB_PASSWORD_MS", "API_KEY_POLICY"),
    *(f"db/{word}" for word in _SPELLINGS),
    *("db密码", "senhaAdmin", "senhas/alice", "ТокенБота"),
)
PLAIN_NAMES: Final = (
    *("", "key", "a/key", "sort_key", "table/primary_key", "partitionKey", "user_cache_key", "public_key", "my-key"),
    *("keyboard", "ui/show_keyboard", "monkey", "max_keys", "redis_key_prefix", "bypass", "tokenizer"),
    *("password_min_length", "app/MIN_PASSWORD_LENGTH", "passwordMinLength", "auth/password/min-length", "token_ttl"),
    *("password_policy/max_age", "access_token_expiry_seconds", "secret_rotation_days", "api_key_length", "max_tokens"),
    *("password_reset_token_lifetime", "password_require_digits", "password_login_enabled", "token_ttl_ms"),
    *("enclave", "haslock", "hasLoaded", "cacheslot", "sanding", "Eisenhauer", "parolee", "cmdpath", "секретарь"),
    *("سرعة", "城市", "passwort_min_length", "senha_ttl"),
)

_PEM: Final = "-----BEGIN {}-----\nAAAA\n"
SECRET_VALUES: Final = (
    "postgres://app:hunter2@db:5432/app",
    "redis://:hunter2@cache",
    "amqp://app:1234@queue",
    "mysql://app:hun/ter+2@db/app",
    "postgres://app@server:voilà@db",
    '{"urls": ["http://a:2379", "HTTPS://app:hunter2@b"]}',
    "app:hunter2@tcp(db:3306)/app",
    "jdbc:oracle:thin:app/hunter2@db:1521:app",
    "jdbc:postgresql://db/app?user=app&password=hunter2",
    "Server=db;User Id=app;Pwd=hunter2;",
    "host=db password = 'hunter2'",
    "AccountName=app;AccountKey=aHVudGVyMg==",
    '{"db": {"password": "hunter2"}}',
    '"{\\"api_key\\": \\"hunter2\\"}"',
    "smtp:\n  pass: hunter2\n",
    "client-key-data: AAAA",
    "sk_live_" + "a" * 24,
    "ghp_" + "a" * 36,
    "Authorization: Bearer " + "a" * 30,
    _PEM.format("CERTIFICATE") * 100 + _PEM.format("EC PRIVATE KEY"),
    _PEM.format("PGP PRIVATE KEY BLOCK"),
    *(form.format(word) for word in _SPELLINGS for form in ("a: 1\n{}: hunter2", '{{"{}": "hunter2"}}', "db_{}=x")),
    *("密码\uff1ahunter2", "password\uff1a\u3000hunter2", "mot de passe\xa0: hunter2", '{"\\u5bc6\\u7801": "hunter2"}'),
)
PLAIN_VALUES: Final = (
    "",
    "http://db:5432",
    "http://[::1]:2379/a@b",
    "http://a:2379,http://b:2379",
    "https://example.com:8443/@alice",
    "ssh://git@example.com:22/app",
    "docker://app:1.2@sha256:abcd",
    '{"url":"http://a:80","mail":"alice@example.com"}',
    '{"password": "", "token": null, "use_secret": true, "password_length": 12}',
    "sort_key: name\nkey: value\nbypass: yes\nproxy_pass: a",
    "password_min_length=12\ntoken_ttl: 1h",
    "Please change your password.",
    '{"密码": "", "пароль": null, "enclave": "a", "senha_ttl": 1}',
    "请输入密码\uff1a\u3000\n",
    _PEM.format("PUBLIC KEY"),
)

"""What counts as a secret. The rules in Python and those in the console's page must both pass these cases."""

from __future__ import annotations

from typing import Final

SECRET_NAMES: Final = (
    *("db/password", "PASSWD", "dbPass", "secrets/a", "app/token", "sentry_dsn", "apikey", "server.key"),
    *("stripe_key", "STRIPE_KEY", "stripeKey", "stripe/key", "stripe_test_key", "stripe_keys/1", "tls/key"),
    *("mailgun-key", "/app/openai_key/prod", "maps_key_live", "twilio_key_2", "sort_key/vendor_key"),
    *("resort_key", "db/connectionString"),
    *("secrets/token_ttl", "passwords/rate_limit", "password_ttl/admin", "password_reset_token", "password_discount"),
    *("secret_key_age", "password_max", "password_policy/admin_password", "token_limit_secret"),
    *("DB_PASSWORD_MS", "API_KEY_POLICY"),
)
PLAIN_NAMES: Final = (
    *("", "key", "a/key", "sort_key", "table/primary_key", "partitionKey", "user_cache_key", "public_key", "my-key"),
    *("keyboard", "ui/show_keyboard", "monkey", "max_keys", "redis_key_prefix", "bypass", "tokenizer"),
    *("password_min_length", "app/MIN_PASSWORD_LENGTH", "passwordMinLength", "auth/password/min-length", "token_ttl"),
    *("password_policy/max_age", "access_token_expiry_seconds", "secret_rotation_days", "api_key_length", "max_tokens"),
    *("password_reset_token_lifetime", "password_require_digits", "password_login_enabled", "token_ttl_ms"),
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
    _PEM.format("PUBLIC KEY"),
)

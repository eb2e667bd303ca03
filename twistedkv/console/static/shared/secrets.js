// Keeps values that may be secrets off the screen until they are asked for. This is no access control.
// The rules are those of keyspace/redaction.py, which explains them.
// tests/support/security/secrecy.py has cases for both.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { keyLabel, toBytes } from "./bytes.js";
import { focusOn, html } from "./html.js";
import { icon } from "./icons.js";

const KINDS =
  "api|access|account|private|secret|signing|encryption|master|license|auth|hmac|jwt|ssh|tls|ssl|aws|stripe";
const TERMS =
  "sort|primary|foreign|partition|shard|sharding|range|row|index|unique|composite|lookup|cache|routing|group|" +
  "idempotency|object|map|lock|leader|election|label|topology|hot|shortcut|public|pub|publishable|per|by";
const EXAMPLES = "a|my|the|some|other|another|new|old|first|last|next|start|end|test|example|sample|foo";
const STAGES = "live|test|prod|production|staging|dev|old|new|v?\\d+";
const PROPERTIES =
  "length|len|size|count|limit|ttl|lifetime|timeout|interval|expiry|expiration|expires[-_. ]in|(min|max)[-_. ]age|" +
  "days|hours|minutes|seconds|attempts|retries|rounds|iterations|cost|algorithm|complexity|" +
  "chars|characters|digits?|symbols?|uppercase|lowercase|enabled|disabled|required";
const FOREIGN =
  "密码|密碼|口令|密钥|密鑰|秘钥|私钥|私鑰|金鑰|秘密|秘密鍵|机密|機密|凭据|凭证|憑證|令牌|權杖|パスワード|" +
  "暗証番号|シークレット|トークン|비밀|비밀 번호|비밀 키|암호|패스워드|시크릿|토큰|пароль|пароли|паролі|пароля|" +
  "секретный ключ|таємниця|κωδικός πρόσβασης|كلمة المرور|كلمة مرور|كلمة السر|رمز الوصول|رمز مميز|الرمز المميز|" +
  "رمز عبور|סיסמה|पासवर्ड|कूटशब्द|गुप्त|रहस्य|सीक्रेट|टोकन|รหัสผ่าน|ความลับ|โทเค็น|passwört|passwörter|kenn wort|" +
  "geheimnis|zugangstoken|zugriffstoken|wachtwoord|mot de passe|mots de passe|secrète|contraseña|secreto|secreta|" +
  "palavra passe|segredo|segreto|parola d ordine|lösenord|adgangskode|salasana|jelszó|gizli anahtar|mật khẩu|" +
  "mã thông báo|kata sandi|kata laluan|rahasia";
const FOREIGN_WORDS =
  "geheim|jeton|mdp|clave|senha|gettone|hasło|hasła|haslo|sekret|heslo|passord|şifre|şifresi|parola|parolası|" +
  "parolasi|gizli|belirteç|bí mật|sandi|секрет|секреты|секрети|токен|токены|токени|سر|السر|سري|السري|رمز|توكن";
const LETTER = "[a-z\u0430-\u044f\u0621-\u064a]";

/** @param {string} words */
const anyOf = (words) => words.replace(/[à-ỹ]/g, (c) => `[${c}${c.normalize("NFD")[0]}]`).replaceAll(" ", "[-_. '’]?");
const ANY_FOREIGN = `(${anyOf(FOREIGN)}|(?<!${LETTER})(${anyOf(FOREIGN_WORDS)})(?=s?(?!${LETTER})))`;
const FOREIGN_NAME = new RegExp(`${ANY_FOREIGN}(?![-_. ]([a-z]+[-_. /]){0,3}(${PROPERTIES})$)`);

const SECRET_NAME = new RegExp(
  "passw(or)?d|passphrase|secret|credential|(api|access|private|signing|encryption)[-_. ]?key|\\.key$" +
    `|(^|[^a-z])(pass|pwd|dsn|tokens?|connection[-_. ]?strings?|(${KINDS})[-_. /]?keys?)([^a-z]|$)`,
);
const NAMED_KEY = new RegExp(`[a-z0-9][-_. ]key([-_. ](${STAGES}))?(/|$)`);
const SETTING = new RegExp(
  "((passw(or)?d|passphrase|secret|credential|token|key)s?[-_. ]|(password|token)/)" +
    `([a-z]+[-_. /]){0,3}(${PROPERTIES})([-_. ]m?s)?$|(min|max)[-_. ]tokens$`,
);
const HARMLESS_KEY = new RegExp(`((^|[^a-z])(${TERMS})|(^|/)(${EXAMPLES}))[-_. ]key`, "g");

// Only ASCII spaces end a value, and \s would also match others.
const IS_SET = /(?=\\?["']?[ \t]*[=:][ \t]*\\?["']?(?!(true|false|null)\b)[^ \t-\r"'\\,;&{[])/.source;
const SECRET_VALUES = [
  /:\/\/[^ \t-\r/:"[]*:([^ \t-\r/@"]+|(?!\d+[/,])[^ \t-\r:@"]+)@(?!sha256:)/,
  /@(tcp|unix)\(/,
  /jdbc:oracle:\w+:\w+\//,
  /private key( block)?-----/,
  new RegExp(`pass(word|wd|phrase|(?<![a-z]pass)(?<!proxy_pass))${IS_SET}`),
  new RegExp(`(pwd|dsn|secret|token|key-data|(${KINDS})[-_.]?key)${IS_SET}`),
  new RegExp(`${ANY_FOREIGN}${IS_SET}`),
  /[sr]k_(live|test)_\w{8}/,
  /gh[pousr]_[a-z0-9]{36}/,
  /bearer [\w.~+/-]{20}/,
];

/** The text of a name or a value, in the form that the rules expect. @param {string} base64 */
function textOf(base64) {
  const text = new TextDecoder().decode(toBytes(base64));
  const isAscii = !/[\x80-\uffff]/.test(text);
  return text
    .replace(/\\u([0-9a-fA-F]{4})/g, (typed, hex) => (isAscii ? String.fromCharCode(parseInt(hex, 16)) : typed))
    .replace(/[：＝\u3000\xa0\u202fİ]/g, (special) => special.normalize("NFKD"))
    .replaceAll("”", '"')
    .replace(/[\u0300-\u036f]/g, "");
}

/** Whether the name of a key suggests that its value is a secret. @param {string} name base64 */
export function looksSecret(name) {
  const text = textOf(name);
  const allWords = text.replace(/([a-zа-я])([A-ZА-Я])/g, "$1_$2").toLowerCase();
  const words = allWords.replace(SETTING, "/");
  if (SECRET_NAME.test(words) || (words === allWords && SECRET_NAME.test(text.toLowerCase()))) return true;
  return FOREIGN_NAME.test(words) || NAMED_KEY.test(words.replace(HARMLESS_KEY, "/"));
}

/**
 * Whether a value contains something like a password.
 * @param {string} value base64 @param {number} bytes the size of the whole value, if `value` is only its beginning
 */
export function holdsSecret(value, bytes = 0) {
  const start = textOf(value).toLowerCase();
  const text = atob(value).length < bytes ? `${start}@` : start; // a URL may be cut inside its password
  return SECRET_VALUES.some((pattern) => pattern.test(text));
}

/**
 * Shows what it contains; if that may be a secret, only after a click.
 * @param {object} properties
 * @param {string} properties.name of the key; base64
 * @param {string} [properties.value] the value, or its beginning; base64
 * @param {number} [properties.bytes] the size of the whole value, if `value` may be only its beginning
 * @param {boolean} [properties.isSecret] true hides the content whatever the name and the value are
 * @param {Markup} [properties.children]
 */
export function Secret({ name, value = "", bytes = 0, isSecret = false, children }) {
  const [shown, setShown] = useState(/** @type {string | null} */ (null));
  const isSuspect = useMemo(() => looksSecret(name) || holdsSecret(value, bytes), [name, value, bytes]);
  const place = useRef(/** @type {Element | null} */ (null)); // of the button, which has the focus when it goes
  useLayoutEffect(() => focusOn(place.current?.querySelector("[type=text], [tabindex], a")), [shown]);
  /** @param {EventAt<HTMLElement>} event */
  const show = (event) => {
    place.current = event.currentTarget.parentElement;
    setShown(name);
  };
  if (shown === name || !(isSecret || isSuspect)) return children;
  return html`<button type="button" class="secret" aria-label="Show the value of ${keyLabel(name)}"
    onClick=${show}>${icon("eye")}••••••••</button>`;
}

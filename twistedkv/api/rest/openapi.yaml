# The source of openapi.json, which members serve. After a change, run `make generate`.

# Parts that the document repeats by YAML's aliases. They are left out of openapi.json.
shared:
  - &key {$ref: "#/components/parameters/key"}
  - &directory {$ref: "#/components/parameters/directory"}
  - &prefix {$ref: "#/components/parameters/prefix"}
  - &rev {$ref: "#/components/parameters/rev"}
  - &at {$ref: "#/components/parameters/at"}
  - &wait {$ref: "#/components/parameters/wait"}
  - &message {$ref: "#/components/parameters/message"}
  - &if-match {$ref: "#/components/parameters/If-Match"}
  - &if-none-match {$ref: "#/components/parameters/If-None-Match"}
  - &last-event-id {$ref: "#/components/parameters/Last-Event-ID"}

  - &etag {ETag: {$ref: "#/components/headers/ETag"}}
  - &revision {KV-Revision: {$ref: "#/components/headers/KV-Revision"}}
  - &retry-after {Retry-After: {$ref: "#/components/headers/Retry-After"}}
  - &challenge {WWW-Authenticate: {$ref: "#/components/headers/WWW-Authenticate"}}
  - &lease-fields
    KV-TTL: {$ref: "#/components/headers/KV-TTL"}
    KV-Lease: {$ref: "#/components/headers/KV-Lease"}
  - &key-fields
    <<: [*etag, *revision, *lease-fields]
    KV-Mod-Revision: {$ref: "#/components/headers/KV-Mod-Revision"}
    KV-Create-Revision: {$ref: "#/components/headers/KV-Create-Revision"}
    KV-Version: {$ref: "#/components/headers/KV-Version"}
  - &page-fields
    <<: [*etag, *revision]
    Link: {$ref: "#/components/headers/Link"}

  - &problem
    application/problem+json:
      schema: {$ref: "#/components/schemas/Problem"}

  - &errors
    "400": {$ref: "#/components/responses/InvalidRequest"}
    "401": {$ref: "#/components/responses/LoginRequired"}
    "403": {$ref: "#/components/responses/Forbidden"}
    "429": {$ref: "#/components/responses/TooManyRequests"}
    "500": {$ref: "#/components/responses/InternalError"}
    "503": {$ref: "#/components/responses/Unavailable"}
    "507": {$ref: "#/components/responses/NoSpace"}
  - &errors-of-reads
    <<: *errors
    "409": {$ref: "#/components/responses/FutureRevision"}
    "410": {$ref: "#/components/responses/Compacted"}
    "422": {$ref: "#/components/responses/Contradictory"}
    "412": {$ref: "#/components/responses/PreconditionFailed"}
  - &errors-of-bodies
    <<: *errors
    "413": {$ref: "#/components/responses/TooLarge"}
    "415": {$ref: "#/components/responses/UnsupportedEncoding"}
  - &errors-of-head  # without content, which generated clients would try to parse
    "400": {description: The request is malformed.}
    "401": {description: The credentials are missing or wrong., headers: *challenge}
    "403": {description: The user or the origin is not permitted.}
    "409": {description: The revision or the time is in the future.}
    "410": {description: The revision or the time is no longer in the history.}
    "412": {description: "`If-Match` does not hold.", headers: *etag}
    "422": {description: "The request has more than one of `rev`, `at` and `wait`."}
    "429": {description: "The member is overloaded, or the user is beyond its rate.", headers: *retry-after}
    "500": {description: The member has failed.}
    "503": {description: The member cannot answer now., headers: *retry-after}
    "507": {description: The user has reached a quota.}

  - &options
    tags: [meta]
    summary: List the methods of this path
    description: This also answers a browser's CORS preflight.
    security: []
    responses:
      "204": {$ref: "#/components/responses/Methods"}
      "403": {$ref: "#/components/responses/Forbidden"}

  - &get-key
    tags: [keys]
    summary: Read or watch a key
    description: >-
      Returns the value as it was written. With `wait` and `If-None-Match`, this is a long poll.
      With `Accept: text/event-stream`, the response is a stream of the key's changes, which does not accept `wait`.
    parameters: &parameters-of-key [*rev, *at, *wait, *if-match, *if-none-match, *last-event-id]
    responses:
      <<: *errors-of-reads
      "200": {$ref: "#/components/responses/Value"}
      "304": {$ref: "#/components/responses/KeyNotModified"}
      "404": {$ref: "#/components/responses/NotFound"}
  - &head-key
    tags: [keys]
    summary: Read a key's revisions and TTL, without its value
    parameters: *parameters-of-key
    responses:
      <<: *errors-of-head
      "200": {description: The key exists., headers: *key-fields}
      "304": {$ref: "#/components/responses/KeyNotModified"}
      "404": {description: The key does not exist., headers: {<<: [*etag, *revision]}}
  - &put-key
    tags: [keys]
    summary: Write a key
    description: >-
      `If-Match` makes this a compare-and-swap, and `If-None-Match: *` only creates the key.
      Conditions and `ttl` also require permission to read the key.
    parameters:
      - $ref: "#/components/parameters/ttl"
      - *message
      - *if-match
      - *if-none-match
    requestBody: {$ref: "#/components/requestBodies/Value"}
  - &replaced
    description: The key already existed. Its value was replaced, or its TTL was renewed.
    headers: &written-fields {<<: [*etag, *revision, *lease-fields]}
  - &created
    description: The key was created.
    headers: *written-fields
  - &errors-of-put
    <<: *errors-of-bodies
    "412": {$ref: "#/components/responses/PreconditionFailed"}
  - &delete-key
    tags: [keys]
    summary: Delete a key
    parameters: [*message, *if-match, *if-none-match]
    responses:
      <<: *errors
      "204": {description: The key was deleted., headers: *revision}
      "404": {$ref: "#/components/responses/NotFound"}
      "412": {$ref: "#/components/responses/PreconditionFailed"}

  - &list-directory
    tags: [directories]
    description: >-
      Returns one page, in the order of the keys' bytes. A directory without keys is empty, not missing.
      With `wait` and `If-None-Match`, this is a long poll.
      With `Accept: text/event-stream`, the response is a stream of the changes of all keys below the directory, which
      does not accept `limit`, `start` and `wait`.
    parameters: &parameters-of-directory
      - *prefix
      - $ref: "#/components/parameters/recursive"
      - $ref: "#/components/parameters/limit"
      - $ref: "#/components/parameters/start"
      - *rev
      - *at
      - *wait
      - *if-match
      - *if-none-match
      - *last-event-id
    responses:
      <<: *errors-of-reads
      "200": {$ref: "#/components/responses/Page"}
      "304": {$ref: "#/components/responses/DirectoryNotModified"}
  - &head-directory
    tags: [directories]
    parameters: *parameters-of-directory
    responses:
      <<: *errors-of-head
      "200": {description: The page is not sent., headers: *page-fields}
      "304": {$ref: "#/components/responses/DirectoryNotModified"}
  - &delete-directory
    tags: [directories]
    description: Deletes the keys in one revision, including those in subdirectories.
    parameters:
      - *prefix
      - $ref: "#/components/parameters/confirmation"
      - *message
      - *if-match
      - *if-none-match
    responses:
      <<: *errors
      "200": {$ref: "#/components/responses/Deletion"}
      "412": {$ref: "#/components/responses/PreconditionFailed"}
      "413": {$ref: "#/components/responses/TooLarge"}

  - &one-key
    oneOf: [{required: [key]}, {required: [key_base64]}]
  - &one-value
    oneOf: [{required: [value]}, {required: [value_base64]}]
  - &name {$ref: "#/components/schemas/Name"}
  - &name-in-base64 {$ref: "#/components/schemas/NameInBase64"}
  - &base64 {$ref: "#/components/schemas/Base64"}
  - &entry-members
    key: *name
    key_base64: *name-in-base64
    value: {type: string}
    value_base64: *base64
    mod_revision: {$ref: "#/components/schemas/Revision"}
    create_revision: {$ref: "#/components/schemas/Revision"}
    version: {$ref: "#/components/schemas/Version"}
    lease: {$ref: "#/components/schemas/LeaseID"}
  - &compared-number {type: integer, format: int64, minimum: 0, maximum: 9223372036854775807}

openapi: 3.1.0
info:
  title: twistedkv
  version: ""  # the member fills in its own
  summary: Read, write and watch the keys of a twistedkv cluster over plain HTTP.
  description: |
    Each member serves this API on its client port. It has the same keys, users, permissions and limits as `tkv` and
    the gRPC API.

    **Names.** Keys and values are bytes. The path after `/kv/` is percent-decoded once, and is never normalised. A path
    that ends with a slash is a directory, and any other is a key. Clients and proxies change some paths, such as those
    with `..`, so `/kv?key=` and `/kv/?prefix=` can name any key and any directory. In JSON, bytes that are not UTF-8
    are in Base64, under a name that ends with `_base64`. Over HTTP/1.1, the request line and headers are limited to 16
    KiB in total, so send longer keys through `/txn`.

    **Errors** are problem details (RFC 9457) with a `code` for programs. An unknown or repeated parameter returns 400.
    A method that is not listed returns 405 with `Allow` and the code `method-not-allowed`.

    **Browsers.** Each response has `Cache-Control: private, no-cache`, `Vary`, `X-Content-Type-Options`,
    `Content-Security-Policy` and `Cross-Origin-Resource-Policy`, so caches must revalidate values, and browsers do not
    execute them. A cross-origin request returns 403 unless `--cors` lists that origin.
  license: {name: Apache License 2.0, identifier: Apache-2.0}
servers:
  - {url: /, description: The member that serves this document.}
security:
  - mutualTLS: []
  - basic: []
  - bearer: []
  - {}  # while authentication is disabled
tags:
  - {name: keys, description: Single keys with raw values.}
  - {name: directories, description: All keys with a prefix.}
  - {name: transactions, description: Several conditions and operations in one atomic step.}
  - {name: meta, description: What the API offers.}

paths:
  /kv/{key}:
    parameters: [*key]
    get: {operationId: getKey, <<: *get-key}
    head: {operationId: headKey, <<: *head-key}
    put:
      operationId: putKey
      <<: *put-key
      responses:
        <<: *errors-of-put
        "200":
          <<: *replaced
          links: &links-of-path
            read:
              description: Read the value unless somebody else has changed it.
              operationId: getKey
              parameters: {path.key: $request.path.key, header.If-Match: $response.header.ETag}
            inspect:
              description: Check that nobody else has changed the key, and read its TTL.
              operationId: headKey
              parameters: {path.key: $request.path.key, header.If-Match: $response.header.ETag}
            swap:
              description: Replace the value unless somebody else has changed it.
              operationId: putKey
              parameters: {path.key: $request.path.key, header.If-Match: $response.header.ETag}
            delete:
              description: Delete the key unless somebody else has changed it.
              operationId: deleteKey
              parameters: {path.key: $request.path.key, header.If-Match: $response.header.ETag}
        "201": {<<: *created, links: *links-of-path}
    delete: {operationId: deleteKey, <<: *delete-key}
    options: {operationId: optionsOfKey, <<: *options}

  /kv:
    description: The same as `/kv/{key}`, for keys that a client or a proxy would change in a path.
    parameters:
      - $ref: "#/components/parameters/keyInQuery"
    get: {operationId: getKeyByQuery, <<: *get-key}
    head: {operationId: headKeyByQuery, <<: *head-key}
    put:
      operationId: putKeyByQuery
      <<: *put-key
      responses:
        <<: *errors-of-put
        "200":
          <<: *replaced
          links: &links-of-query
            read:
              description: Read the value unless somebody else has changed it.
              operationId: getKeyByQuery
              parameters: {query.key: $request.query.key, header.If-Match: $response.header.ETag}
            inspect:
              description: Check that nobody else has changed the key, and read its TTL.
              operationId: headKeyByQuery
              parameters: {query.key: $request.query.key, header.If-Match: $response.header.ETag}
            delete:
              description: Delete the key unless somebody else has changed it.
              operationId: deleteKeyByQuery
              parameters: {query.key: $request.query.key, header.If-Match: $response.header.ETag}
        "201": {<<: *created, links: *links-of-query}
    delete: {operationId: deleteKeyByQuery, <<: *delete-key}
    options:
      operationId: optionsOfKeyByQuery
      <<: *options
      parameters:
        - {name: key, in: query, description: Is ignored., schema: {type: string}}

  /kv/{directory}/:
    parameters: [*directory]
    get: {operationId: listDirectory, summary: List or watch a directory, <<: *list-directory}
    head: {operationId: headDirectory, summary: Read the ETag of a directory, <<: *head-directory}
    delete: {operationId: deleteDirectory, summary: Delete all keys below a directory, <<: *delete-directory}
    options: {operationId: optionsOfDirectory, <<: *options}

  /kv/:
    description: The top directory, which has all keys. With `prefix`, it has the keys that begin with that prefix.
    get: {operationId: listKeys, summary: "List or watch all keys, or those with a prefix", <<: *list-directory}
    head: {operationId: headKeys, summary: "Read the ETag of all keys, or of those with a prefix", <<: *head-directory}
    delete: {operationId: deleteKeys, summary: "Delete all keys, or those with a prefix", <<: *delete-directory}
    options: {operationId: optionsOfKeys, <<: *options}

  /txn:
    post:
      operationId: runTransaction
      tags: [transactions]
      summary: Run a transaction
      description: >-
        Runs `then` if all conditions hold, and otherwise `else`, in one atomic step.
        `If-Match` and `If-None-Match` are rejected.
      parameters: [*message]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Transaction"}
            example:
              if: [{key: stock/apples, value: "3"}]
              then: [{op: put, key: stock/apples, value: "2"}]
              else: [{op: get, key: stock/apples}]
      responses:
        <<: *errors-of-bodies
        "200":
          description: The transaction has run. `succeeded` reports whether its conditions held.
          headers: *revision
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TransactionResult"}
              example: {succeeded: true, revision: 8, results: [{op: put}]}
        "422": {$ref: "#/components/responses/Contradictory"}
    options: {operationId: optionsOfTransactions, <<: *options}

  /openapi.json:
    get:
      operationId: getDescription
      tags: [meta]
      summary: Read this document
      security: []
      responses:
        "200":
          description: This document, with the member's version.
          content:
            application/json:
              schema: {type: object}
        "400": {$ref: "#/components/responses/InvalidRequest"}
        "403": {$ref: "#/components/responses/Forbidden"}
    head:
      operationId: headDescription
      tags: [meta]
      summary: Read the headers of this document
      security: []
      responses:
        "200": {description: The document exists.}
        "400": {description: The request has a parameter.}
        "403": {description: The origin is not permitted.}
    options: {operationId: optionsOfDescription, <<: *options}

components:
  securitySchemes:
    mutualTLS:
      type: mutualTLS
      description: >-
        A member with `--client-cert-auth` requires a client certificate for each connection. Its common name is the
        user, unless the request has `Authorization`.
    basic:
      type: http
      scheme: basic
      description: The name and the password of a user.
    bearer:
      type: http
      scheme: bearer
      description: A token from `POST /v3/auth/authenticate`.

  parameters:
    key:
      name: key
      in: path
      required: true
      description: The key. Its slashes may be written as `/` or as `%2F`, but a slash at its end must be `%2F`.
      schema: {$ref: "#/components/schemas/Name"}
      example: flags/dark-mode
    keyInQuery:
      name: key
      in: query
      required: true
      description: The key.
      schema: {$ref: "#/components/schemas/Name"}
      example: /flags/../dark-mode
    directory:
      name: directory
      in: path
      required: true
      description: The directory, without the slash at its end. Other slashes may be written as `/` or as `%2F`.
      schema: {$ref: "#/components/schemas/Name"}
      example: flags
    prefix:
      name: prefix
      in: query
      description: Appended to the directory in the path. It need not end with a slash.
      schema: {$ref: "#/components/schemas/Name"}
      example: dark-
    recursive:
      name: recursive
      in: query
      description: List all keys below the directory, instead of its own keys and its folders. `?recursive` is true.
      allowEmptyValue: true
      schema: {type: boolean, default: false}
    confirmation:
      name: recursive
      in: query
      required: true
      description: In a DELETE, confirms that all keys below the directory are to be deleted. `?recursive` is true.
      allowEmptyValue: true
      schema: {type: boolean, enum: [true]}
    limit:
      name: limit
      in: query
      description: The maximum number of keys and folders in a page. A page also ends after about 4 MiB.
      schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
    start:
      name: start
      in: query
      description: Where the page begins, without the directory's prefix. Take it and `rev` from `Link`.
      schema: {type: string}
    rev:
      name: rev
      in: query
      description: Read the state at this revision. A stream begins with the changes after it.
      schema: {$ref: "#/components/schemas/Revision"}
    at:
      name: at
      in: query
      description: >-
        Like `rev`, for the revision at a time: a date and time, a time ago such as `90m`, or seconds since 1970.
        The other forms of `tkv get --at` work too, in UTC. It cannot be combined with `rev`.
      schema:
        anyOf:
          - {type: string, format: date-time}
          - {type: string, pattern: "^(now|([0-9]{1,3}[smhdw]){1,4}|[0-9]{9,11})$"}
      example: 90m
    wait:
      name: wait
      in: query
      description: >-
        Long polling: while `If-None-Match` matches the current state, wait this long for a change, and then return 304.
        A number of seconds, or a duration such as `30s`, of at most one hour. Without `If-None-Match`, the response is
        immediate. It cannot be combined with `rev` or `at`.
      schema:
        anyOf:
          - {type: integer, minimum: 0, maximum: 3600}
          - type: string
            pattern: "^([0-9]{1,6}ms|([0-2]?[0-9]{1,3}|3[0-5][0-9]{2}|3600)s|[0-5]?[0-9]m([0-5]?[0-9]s)?|60m|[01]h)$"
      example: 5s
    ttl:
      name: ttl
      in: query
      description: >-
        The key expires after this time: a number of seconds, or a duration such as `30s` or `7d`. It is rounded up
        to whole seconds and to the member's minimum, which is one and a half election timeouts, or 2 s by default.
        Repeat the request to renew it; if the value is the same, that creates no revision and notifies no watchers. A
        PUT without `ttl` makes the key permanent.
      schema:
        anyOf:
          - {type: integer, format: int64, minimum: 1, maximum: 9000000000}
          - {type: string, pattern: "^([1-9][0-9]{0,3}d([0-9]{1,2}h)?|[1-9][0-9]{0,5}(ms|s|m|h))([0-9]{1,6}(ms|s|m)){0,3}$"}
      example: 30s
    message:
      name: message
      in: query
      description: >-
        The reason for the change, which is stored with its revision: at most 1,000 bytes of UTF-8. A request that
        creates no revision, such as the renewal of a TTL, stores no message.
      schema: {type: string, maxLength: 1000}
      example: release 42
    If-Match:
      name: If-Match
      in: header
      description: >-
        Return 412 unless the current ETag is one of these, with or without `W/`. `*` matches any key that exists, and
        `"0"` a key that does not.
      schema: {$ref: "#/components/schemas/ETags"}
    If-None-Match:
      name: If-None-Match
      in: header
      description: >-
        If the current ETag is one of these, a read waits or returns 304, and a write returns 412. `*` matches any key
        that exists. In a long poll, `"0"` matches a key that does not exist.
      schema: {$ref: "#/components/schemas/ETags"}
    Last-Event-ID:
      name: Last-Event-ID
      in: header
      description: >-
        A stream resumes after the event with this `id`, such as `7` or `7.2`, regardless of `rev` and `at`. Other
        requests ignore it.
      schema: {type: string}

  headers:
    ETag:
      description: >-
        For a key, its `mod_revision` in quotes, or `"0"` if a read does not find it. For a directory, an opaque tag
        that changes with any key below it. All members return the same tag.
      schema: {type: string, pattern: '^"[0-9a-fr-]+"$'}
      example: '"7"'
    KV-Revision:
      description: The revision of the store that was read, or the one after the change.
      schema: {$ref: "#/components/schemas/Revision"}
    KV-Mod-Revision:
      description: The revision of the key's last change.
      schema: {$ref: "#/components/schemas/Revision"}
    KV-Create-Revision:
      description: The revision at which the key was created.
      schema: {$ref: "#/components/schemas/Revision"}
    KV-Version:
      description: The number of times the key has been written since it was created.
      schema: {$ref: "#/components/schemas/Version"}
    KV-TTL:
      description: >-
        The seconds until the key expires, if it does. Omitted from historical reads and from a long poll's 304.
      schema: {type: integer, format: int64, minimum: 0}
    KV-Lease:
      description: >-
        The key's lease. It is sent with `KV-TTL`. Each key with a `ttl` has a lease of its own, which is revoked when a
        request for that key deletes or replaces it. Otherwise the lease stays until it expires.
      schema: {$ref: "#/components/schemas/LeaseID"}
    Link:
      description: The next page, of the same revision (RFC 8288). The last page has no link.
      schema: {type: string, pattern: '^</kv/[^>]*>; rel="next"$'}
      example: </kv/flags/?rev=7&start=d>; rel="next"
    Retry-After:
      description: The number of seconds to wait before retrying.
      required: true
      schema: {type: integer, minimum: 1}
    WWW-Authenticate:
      description: Offers Basic and Bearer.
      required: true
      schema: {type: string}

  requestBodies:
    Value:
      description: The value, which may be empty. It is stored as is, regardless of `Content-Type`.
      content:
        application/octet-stream:
          schema: {type: string, format: binary}

  responses:
    Value:
      description: The value, as `text/plain` if it is UTF-8. A stream omits these headers.
      headers: *key-fields
      content:
        application/octet-stream:  # first, because some generators use only the first type
          schema: {type: string, format: binary}
        text/plain:
          schema: {type: string}
          example: "on"
        text/event-stream: &events
          schema: {$ref: "#/components/schemas/EventStream"}
    Page:
      description: A page of the directory. A stream omits these headers.
      headers: *page-fields
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Page"}
          example:
            keys: [{key: flags/dark-mode, value: "on", mod_revision: 7, create_revision: 2, version: 3}]
            folders: [{prefix: flags/beta/}]
            more: false
        text/event-stream: *events
    KeyNotModified:
      description: "`If-None-Match` matches the current state, and `wait`, if set, has elapsed."
      headers: *key-fields
    DirectoryNotModified:
      description: "`If-None-Match` matches the current state, and `wait`, if set, has elapsed."
      headers: {<<: [*etag, *revision]}
    Deletion:
      description: The keys were deleted, if there were any.
      headers: *revision
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Deletion"}
          example: {deleted: 2}
    Methods:
      description: The methods of this path.
      headers:
        Allow: {required: true, schema: {type: string}}
        Access-Control-Allow-Methods: {required: true, schema: {type: string}}
        Access-Control-Allow-Headers: {required: true, schema: {type: string}}
        Access-Control-Max-Age: {required: true, schema: {type: integer}}
    InvalidRequest:
      description: "`invalid-request`: a parameter, a header or the body is malformed or not allowed."
      content: *problem
    LoginRequired:
      description: "`login-required`: authentication is enabled, and the credentials are missing or wrong."
      headers: *challenge
      content: *problem
    Forbidden:
      description: >-
        `permission-denied`: none of the user's roles permits this. `foreign-origin`: the request comes from a page
        whose origin `--cors` does not name.
      content: *problem
    NotFound:
      description: "`not-found`: the key does not exist."
      headers: {<<: [*etag, *revision]}
      content: *problem
    MethodNotAllowed:  # no operation refers to it, because it is the response to the methods that are not listed
      description: "`method-not-allowed`: the path does not support the method. `curl -d` without `-X PUT` sends a POST."
      content: *problem
    FutureRevision:
      description: "`future-revision`: `rev` or `at` is in the future."
      content: *problem
    Compacted:
      description: "`compacted`: `rev` or `at` is no longer in the history, or this member does not know the revision at that time."
      content: *problem
    PreconditionFailed:
      description: "`precondition-failed`: a condition does not hold. `ETag` is the current one, if the key exists."
      headers: *etag
      content: *problem
    TooLarge:
      description: >-
        `too-large`: the request exceeds `--max-request-bytes` or `--max-txn-ops`, or deletes more keys than one
        revision can hold.
      content: *problem
    UnsupportedEncoding:
      description: "`unsupported-encoding`: the request has a `Content-Encoding`."
      headers:
        Accept-Encoding: {required: true, schema: {type: string, const: identity}}
      content: *problem
    Contradictory:
      description: >-
        `contradictory`: the request has more than one of `rev`, `at` and `wait`, or one list of operations puts a key
        twice, or puts and deletes it.
      content: *problem
    TooManyRequests:
      description: >-
        `too-many-requests`: the member has too many requests, long polls or streams.
        `rate-limited`: the user has exceeded its rate limit for writes or reads.
      headers: *retry-after
      content: *problem
    InternalError:
      description: "`internal-error`: the member has failed."
      content: *problem
    Unavailable:
      description: >-
        `unavailable`: the member cannot respond now, for example because it has no leader or is a standby.
        `outcome-unknown`: the change may or may not have been applied, so read the keys before you retry.
      headers: *retry-after
      content: *problem
    NoSpace:
      description: >-
        `no-space`: the database has reached its quota.
        `quota-exceeded`: the change exceeds a prefix's quota, or the user has reached its limit of leases or watches.
      content: *problem

  schemas:
    Name:
      description: A key or a prefix.
      type: string
      minLength: 1
    NameInBase64:
      description: A key or a prefix in Base64, with padding.
      type: string
      contentEncoding: base64
      pattern: "^([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}([A-Za-z0-9+/]{2}|[A-Za-z0-9+/]=|==)$"
    Base64:
      description: Bytes in Base64, with padding.
      type: string
      contentEncoding: base64
      pattern: "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{3}=|[A-Za-z0-9+/]{2}==)?$"
    Revision:
      description: A revision of the store. Each change makes the next one.
      type: integer
      format: int64
      minimum: 1
      maximum: 9223372036854775807
    Version:
      description: How often a key was written since it was created.
      type: integer
      format: int64
      minimum: 1
    LeaseID:
      description: The ID of a lease, as `tkv lease` writes it.
      type: string
      pattern: "^([0-9a-f]{16}|-[0-9a-f]{15,16})$"
    ETags:
      description: '`*`, or up to 32 ETags such as `"7"`, with commas between them. Their quotes may be left out.'
      type: string
      pattern: '^((W/)?"[^"]*"|[^\s",]*)([ \t]*,[ \t]*((W/)?"[^"]*"|[^\s",]*)){0,31}$'

    Entry:
      description: >-
        A key with its value, the revisions of its last change and of its creation, and the number of its writes since
        then. It has `lease` if it expires.
      type: object
      properties: *entry-members
      required: [mod_revision, create_revision, version]
      allOf: [*one-key, *one-value]
    Folder:
      description: A directory inside the one that is listed. Its prefix is complete, and ends with a slash.
      type: object
      properties:
        prefix: *name
        prefix_base64: *name-in-base64
      allOf:
        - oneOf: [{required: [prefix]}, {required: [prefix_base64]}]
    Page:
      description: One page of a directory.
      type: object
      properties:
        keys: {type: array, items: {$ref: "#/components/schemas/Entry"}}
        folders: {type: array, items: {$ref: "#/components/schemas/Folder"}}
        more: {type: boolean, description: Whether `Link` leads to another page.}
      required: [keys, folders, more]
    Deletion:
      description: The result of deleting a directory.
      type: object
      properties:
        deleted: &deleted {type: integer, format: int64, minimum: 0, description: The number of deleted keys.}
        warning: &warning
          type: string
          description: Warns that a prefix without a final slash, such as `shop`, has also deleted keys outside `shop/`.
      required: [deleted]

    Transaction:
      description: Each list can contain as many items as `--max-txn-ops` allows, by default 128.
      type: object
      properties:
        if: {type: array, items: {$ref: "#/components/schemas/Condition"}}
        then: {type: array, items: {$ref: "#/components/schemas/Operation"}}
        else: {type: array, items: {$ref: "#/components/schemas/Operation"}}
      additionalProperties: false
    Condition:
      description: >-
        Compares one property of a key with the given value. For a key that does not exist, the revisions and the
        version are 0, and no comparison of its value holds.
      type: object
      properties:
        key: *name
        key_base64: *name-in-base64
        value: {type: string}
        value_base64: *base64
        mod_revision: *compared-number
        create_revision: *compared-number
        version: *compared-number
        exists: {type: boolean}
        operator:
          description: The default is `=`. Values are compared as bytes. `exists` takes no operator.
          type: string
          enum: ["=", "!=", "<", ">"]
      additionalProperties: false
      allOf:
        - *one-key
        - oneOf:
            - required: [value]
            - required: [value_base64]
            - required: [mod_revision]
            - required: [create_revision]
            - required: [version]
            - required: [exists]
      not: {required: [exists, operator]}
    Operation:
      oneOf:
        - $ref: "#/components/schemas/GetOperation"
        - $ref: "#/components/schemas/PutOperation"
        - $ref: "#/components/schemas/DeleteOperation"
      discriminator:
        propertyName: op
        mapping:
          get: "#/components/schemas/GetOperation"
          put: "#/components/schemas/PutOperation"
          delete: "#/components/schemas/DeleteOperation"
    GetOperation:
      description: Reads a key, after the operations before it.
      type: object
      properties:
        op: {type: string, const: get}
        key: *name
        key_base64: *name-in-base64
      required: [op]
      additionalProperties: false
      allOf: [*one-key]
    PutOperation:
      description: Writes a key that does not expire.
      type: object
      properties:
        op: {type: string, const: put}
        key: *name
        key_base64: *name-in-base64
        value: {type: string}
        value_base64: *base64
      required: [op]
      additionalProperties: false
      allOf: [*one-key, *one-value]
    DeleteOperation:
      description: Deletes a key, or all keys with a prefix.
      type: object
      properties:
        op: {type: string, const: delete}
        key: *name
        key_base64: *name-in-base64
        prefix: *name
        prefix_base64: *name-in-base64
      required: [op]
      additionalProperties: false
      allOf:
        - oneOf: [{required: [key]}, {required: [key_base64]}, {required: [prefix]}, {required: [prefix_base64]}]
    TransactionResult:
      type: object
      properties:
        succeeded: {type: boolean, description: Whether all conditions held.}
        revision: {$ref: "#/components/schemas/Revision"}
        warning: *warning
        results:
          description: One for each operation that has run, in their order.
          type: array
          items: {$ref: "#/components/schemas/OperationResult"}
      required: [succeeded, revision, results]
    OperationResult:
      oneOf:
        - $ref: "#/components/schemas/GetResult"
        - $ref: "#/components/schemas/PutResult"
        - $ref: "#/components/schemas/DeleteResult"
      discriminator:
        propertyName: op
        mapping:
          get: "#/components/schemas/GetResult"
          put: "#/components/schemas/PutResult"
          delete: "#/components/schemas/DeleteResult"
    GetResult:
      description: If the key exists, this also has the fields of an `Entry`.
      type: object
      properties:
        op: {type: string, const: get}
        exists: {type: boolean}
        <<: *entry-members
      required: [op, exists]
      if: {properties: {exists: {const: true}}}
      then: {$ref: "#/components/schemas/Entry"}
    PutResult:
      type: object
      properties:
        op: {type: string, const: put}
      required: [op]
    DeleteResult:
      type: object
      properties:
        op: {type: string, const: delete}
        deleted: *deleted
      required: [op, deleted]

    EventStream:
      description: |
        Server-sent events, whose data is JSON.

        | event | data | when |
        | --- | --- | --- |
        | `ready` | `ReadyEvent` | first |
        | `put` | `Entry` | a key was written |
        | `delete` | `DeleteEvent` | a key was deleted, or has expired |
        | `compacted` | `Problem` | last; changes were missed, so read the keys again and resume from this `id` |
        | `problem` | `Problem` | last; the stream has failed, or cannot be resumed now |

        An `id` is a revision, or `REVISION.N` after the first N changes of a revision that has more. Send the last one
        as `Last-Event-ID` to resume. Every 15 seconds, the stream sends a comment, and may send an `id` without data. A
        stream ignores `If-Match` and `If-None-Match`.
      type: string
      examples:
        - |+
          retry: 1000
          id: 7
          event: ready
          data: {"revision":7}

          id: 8
          event: delete
          data: {"key":"flags/dark-mode","mod_revision":8}

    ReadyEvent:
      description: The stream delivers the changes after this revision.
      type: object
      properties:
        revision: {type: integer, format: int64, minimum: 0}
      required: [revision]
    DeleteEvent:
      description: A key was deleted at `mod_revision`.
      type: object
      properties:
        key: *name
        key_base64: *name-in-base64
        mod_revision: {$ref: "#/components/schemas/Revision"}
      required: [mod_revision]
      allOf: [*one-key]

    Problem:
      description: Problem details (RFC 9457).
      type: object
      properties:
        type: {type: string, const: "about:blank"}
        title: {type: string, description: The HTTP status phrase.}
        status: {type: integer, minimum: 400, maximum: 599}
        code: {$ref: "#/components/schemas/ProblemCode"}
        detail: {type: string, description: "The cause, and what to do. The wording may change."}
      required: [type, title, status, code, detail]
      examples:
        - type: about:blank
          title: Precondition Failed
          status: 412
          code: precondition-failed
          detail: The condition does not hold, because the ETag is now "8". Read again, and then decide.
    ProblemCode:
      description: What has gone wrong. Each response explains its codes.
      type: string
      enum:
        - invalid-request
        - login-required
        - permission-denied
        - foreign-origin
        - not-found
        - method-not-allowed
        - future-revision
        - compacted
        - precondition-failed
        - too-large
        - unsupported-encoding
        - contradictory
        - too-many-requests
        - rate-limited
        - internal-error
        - unavailable
        - outcome-unknown
        - no-space
        - quota-exceeded

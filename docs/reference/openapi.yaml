openapi: 3.1.0
info:
  title: Quorate
  version: 0.1.6
  license: {name: MIT OR Apache-2.0, identifier: MIT OR Apache-2.0}
  description: |
    Every node serves the same API. docs/reference/http.md describes authentication, headers, errors and the requests of applications.

    This document omits `/internal/stream`, the connection between two nodes.
    Every path that supports GET also supports HEAD. Unsupported methods return 405, and malformed requests 408, 411 or 501.

    `scripts/check/openapi` tests this document against running nodes with Schemathesis.
servers:
  - url: http://127.0.0.1:9001
tags:
  - {name: values, description: The client API.}
  - {name: probes, description: Health checks and the web console. These need no token.}
  - {name: monitoring, description: Metrics and status for monitoring systems.}
  - {name: operators, description: Administration and debugging.}
  - {name: records, description: "Direct access to one node's storage, for debugging and tests."}

paths:
  /kv/{key}:
    parameters:
      - {$ref: "#/components/parameters/key"}
    get:
      operationId: getValue
      tags: [values]
      summary: Read a value
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/r"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait_ms"}
        - {$ref: "#/components/parameters/siblings"}
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/ifMatch"}
      responses:
        "200": {$ref: "#/components/responses/Value"}
        "300": {$ref: "#/components/responses/Siblings"}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
        "409": {$ref: "#/components/responses/Unreadable"}
        "412": {$ref: "#/components/responses/OtherVersion"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
    head:
      operationId: headValue
      tags: [values]
      summary: Read the version of a value
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/r"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait_ms"}
        - {$ref: "#/components/parameters/siblings"}
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/ifMatch"}
      responses:
        "200": {$ref: "#/components/responses/Value"}
        "300": {$ref: "#/components/responses/Siblings"}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
        "409": {$ref: "#/components/responses/Unreadable"}
        "412": {$ref: "#/components/responses/OtherVersion"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
    put:
      operationId: putValue
      tags: [values]
      summary: Store a value
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/ttl_ms"}
        - {$ref: "#/components/parameters/expires_ms"}
        - {$ref: "#/components/parameters/copied_expires_ms"}
        - {$ref: "#/components/parameters/writeIfMatch"}
        - {$ref: "#/components/parameters/writeIfNoneMatch"}
        - {$ref: "#/components/parameters/context"}
        - {$ref: "#/components/parameters/writeSiblings"}
      requestBody:
        description: The value, from 0 to `max_value_bytes` bytes. Its `Content-Type` is stored with it.
        required: true
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        "204": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409": {$ref: "#/components/responses/TooManySiblings"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "422": {$ref: "#/components/responses/KeyReused"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
    delete:
      operationId: deleteValue
      tags: [values]
      summary: Delete a key, whether or not it exists
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/writeIfMatch"}
        - {$ref: "#/components/parameters/writeIfNoneMatch"}
        - {$ref: "#/components/parameters/context"}
        - {$ref: "#/components/parameters/writeSiblings"}
      responses:
        "204": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409": {$ref: "#/components/responses/TooManySiblings"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "422": {$ref: "#/components/responses/KeyReused"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
    post:
      operationId: addToValue
      tags: [values]
      summary: Add to a counter atomically
      description: An absent key counts as 0. An expiry applies only if the request creates the key. After an indeterminate outcome, retry only with an idempotency key.
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {name: add, in: query, required: true, description: The number to add., schema: {type: integer, format: int64}}
        - {name: min, in: query, description: The least sum that is allowed., schema: {type: integer, format: int64}}
        - {name: max, in: query, description: The greatest sum that is allowed., schema: {type: integer, format: int64}}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/ttl_ms"}
        - {$ref: "#/components/parameters/expires_ms"}
        - {$ref: "#/components/parameters/copied_expires_ms"}
        - {$ref: "#/components/parameters/writeIfMatch"}
        - {$ref: "#/components/parameters/writeIfNoneMatch"}
      responses:
        "200": {$ref: "#/components/responses/Sum"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "405": {$ref: "#/components/responses/BadRequest"}
        "409": {$ref: "#/components/responses/NotUpdated"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "422": {$ref: "#/components/responses/KeyReused"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
    patch:
      operationId: expireValue
      tags: [values]
      summary: Change the expiry of a value atomically
      description: Requires either `ttl_ms` or `expires_ms`. With `If-Match`, it renews a lease.
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {name: ttl_ms, in: query, description: 'The time to live in milliseconds, or `none` to remove the expiry.', schema: {$ref: "#/components/schemas/TtlOrNone"}}
        - {$ref: "#/components/parameters/expires_ms"}
        - {$ref: "#/components/parameters/copied_expires_ms"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/writeIfMatch"}
      responses:
        "204": {$ref: "#/components/responses/Written"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
        "409": {$ref: "#/components/responses/NotUpdated"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "422": {$ref: "#/components/responses/KeyReused"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
  /batch:
    post:
      operationId: batch
      tags: [values]
      summary: Run several independent operations
      description: A batch that only reads is one snapshot if possible. Conditions and contexts belong in the items. A conditional header is rejected, and so is `Quorate-Context` if an item writes.
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/r"}
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/siblings"}
        - {$ref: "#/components/parameters/text"}
        - {name: stored, in: query, description: "For exports, with a token for all keys: return the root of a Redis collection instead of its elements. The first value may then exceed 8 MiB.", schema: {$ref: "#/components/schemas/Flag"}}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [items]
              additionalProperties: false
              properties:
                items: {type: array, maxItems: 256, items: {$ref: "#/components/schemas/Item"}}
      responses:
        "200":
          description: One result per item, in the same order.
          content:
            application/json:
              schema:
                type: object
                required: [results]
                properties:
                  results: {type: array, items: {$ref: "#/components/schemas/Result"}}
                  snapshot: {type: boolean, description: Whether the batch only reads and its results are one snapshot.}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /transaction:
    post:
      operationId: transaction
      tags: [values]
      summary: Read and write several keys atomically
      description: The items run in order, and none may have a context. If one fails, nothing is written, and the error's `item` is its position. An `If-Match`, `If-None-Match` or `Quorate-Context` header is rejected.
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/idempotencyKey"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/text"}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [items]
              additionalProperties: false
              properties:
                items: {type: array, maxItems: 10240, items: {$ref: "#/components/schemas/Item"}}
      responses:
        "200":
          description: The transaction has committed. There is one result per item, in the same order.
          headers:
            Quorate-Replayed: {$ref: "#/components/headers/Replayed"}
          content:
            application/json:
              schema:
                type: object
                required: [results]
                properties:
                  results: {type: array, items: {$ref: "#/components/schemas/Result"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
        "409": {$ref: "#/components/responses/NotUpdated"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "422": {$ref: "#/components/responses/KeyReused"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
  /keys:
    get:
      operationId: listKeys
      tags: [values]
      summary: List keys by prefix
      security: [{clientToken: []}]
      parameters:
        - {name: consistency, in: query, description: A list is always plain., schema: {enum: [plain]}}
        - {name: prefix, in: query, description: List only keys with this prefix. Internal keys are listed only under their own prefix., schema: {type: string, maxLength: 1024}}
        - {name: after, in: query, description: Start after this key., schema: {type: string, maxLength: 1024}}
        - {name: limit, in: query, description: The maximum number of keys per page., schema: {type: integer, minimum: 1, maximum: 1000}}
        - {name: strict, in: query, description: "Return 503 instead of an incomplete list. The default is true, unless the request has `consistency=plain`.", schema: {$ref: "#/components/schemas/Flag"}}
        - {$ref: "#/components/parameters/timeout_ms"}
      responses:
        "200":
          description: One page of keys, in byte order.
          content:
            application/json:
              schema:
                type: object
                required: [keys, complete, unreached]
                properties:
                  keys:
                    type: array
                    items:
                      type: object
                      required: [version]
                      properties: {key: {type: string}, key_base64: {type: string, contentEncoding: base64}, version: {type: string}}
                  next: {type: string}
                  next_base64: {type: string, contentEncoding: base64}
                  complete: {type: boolean, description: 'False if keys may be missing because nodes are down, being rebuilt or damaged. Overload gives 503 instead.'}
                  unreached: {type: array, items: {$ref: "#/components/schemas/NodeId"}}
                  unresolved_locks: {type: integer, description: 'The number of locked keys whose journals could not be read, if there are any. The page shows their state before the transaction.'}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /watch:
    get:
      operationId: watchKeys
      tags: [values]
      summary: Follow the changes of the keys with a prefix
      security: [{clientToken: []}]
      parameters:
        - {name: prefix, in: query, description: Report only keys with this prefix. Internal keys are reported only under their own prefix., schema: {type: string, maxLength: 1024}}
        - {name: after, in: query, description: Resume after the event with this id., schema: {type: string, maxLength: 4096}}
        - {name: Last-Event-ID, in: header, description: Resume after the event with this id. It takes precedence over `after`., schema: {type: string, maxLength: 4096}}
      responses:
        "200":
          description: An endless stream of server-sent events. The data of a change has `key` or `key_base64`, `version`, `deleted`, and optionally `expires_ms`, `order` and `siblings`. A `position` event only has an id, and `gone` ends the stream.
          content:
            text/event-stream: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "410":
          description: Changes after this position are no longer stored. Start a new watch, and list the keys again.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /collections/page:
    get:
      operationId: getCollectionPage
      tags: [values]
      summary: Read one page of a Redis collection or stream
      description: Runs read-only Redis commands in one atomic read, and needs no `redis_addr`. Different pages are not one snapshot.
      security: [{clientToken: []}]
      parameters:
        - {name: key, in: query, required: true, description: The key., schema: {type: string, minLength: 1, maxLength: 1024}}
        - name: view
          in: query
          required: true
          description: The rows of `LRANGE`, `ZRANGE`, `HSCAN`, `SSCAN`, `XRANGE`, `XINFO GROUPS`, `XINFO CONSUMERS` or `XPENDING`.
          schema: {enum: [list, zset, hash, set, stream, groups, consumers, pending]}
        - {name: group, in: query, description: 'The consumer group, for `consumers` and `pending`.', schema: {type: string}}
        - {name: cursor, in: query, description: 'The `next` of the previous page. For `stream` and `pending`, also the id of the first entry.', schema: {type: string}}
        - {name: limit, in: query, description: 'The maximum number of rows. For `hash` and `set` it is a hint, as in a scan.', schema: {type: integer, minimum: 1, maximum: 100, default: 50}}
        - {name: reverse, in: query, description: 'Start at the tail of a `list`, the highest score of a `zset`, or the newest entry of a `stream`.', schema: {$ref: "#/components/schemas/Flag"}}
      responses:
        "200":
          description: The page. An absent key is an empty collection, but `groups`, `consumers` and `pending` return 409 for it.
          content:
            application/json:
              schema:
                type: object
                required: [length, rows, next]
                properties:
                  length: {type: integer, description: The number of elements in the collection.}
                  next: {type: [string, "null"], description: The cursor of the next page.}
                  rows:
                    type: array
                    items: {type: object}
                    description: |
                      A string that is binary or exceeds 4 KiB becomes `{base64, bytes}`, with its first 4 KiB and its full size. The fields are:
                      - `list`: `index`, `element`
                      - `zset`: `index`, `member`, `score` (a number, `"inf"` or `"-inf"`)
                      - `hash`: `field`, `value`
                      - `set`: `member`
                      - `stream`: `id`, `field_count`, and `fields` with up to 64 `{field, value}` or about 16 KiB of them
                      - `groups`: `name`, `consumers`, `pending`, `last_delivered_id`, `entries_read`, `lag` (null if unknown)
                      - `consumers`: `name`, `pending`, `idle` (in milliseconds)
                      - `pending`: `id`, `consumer`, `idle`, `deliveries`
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: A command has failed, and `detail` is its error. `reason` is `wrong_type`, `no_group` or `command_failed`. Rows of more than 8 MiB in all need a lower `limit`.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
  /collections/hold:
    post:
      operationId: holdCollection
      tags: [values]
      summary: Keep the pages of a large Redis collection for 60 s, while an export reads them
      description: |
        Requires a token for all keys. A read-only one is enough.
      security: [{clientToken: []}]
      parameters:
        - {name: tree, in: query, required: true, description: The id of the collection's tree., schema: {type: string, pattern: "^[0-9a-f]{32}$"}}
      responses:
        "204": {description: The pages are held.}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404":
          description: There is no such tree.
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
  /collections/stage:
    post:
      operationId: stageCollection
      tags: [values]
      summary: Append a part of a large Redis collection to the staging key of an import
      description: |
        Requires a token for all keys. A transaction with the items `take_staged` and `put_staged` then moves the collection to the key of the second
        item.
      security: [{clientToken: []}]
      parameters:
        - {name: id, in: query, required: true, description: The id of the staging key., schema: {type: string, pattern: "^[0-9a-f]{1,32}$"}}
        - {name: offset, in: query, required: true, description: The number of elements that it must have., schema: {type: integer, minimum: 0}}
        - {$ref: "#/components/parameters/timeout_ms"}
      requestBody:
        required: true
        content: {application/octet-stream: {schema: {type: string, format: binary}}}
      responses:
        "204": {description: The staging key has the part.}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/TooFewReplicas"}
        "504": {$ref: "#/components/responses/TooLate"}
        "507": {$ref: "#/components/responses/NoSpace"}
  /cluster:
    get:
      operationId: getCluster
      tags: [values]
      summary: List the nodes and their states
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/queryKey"}
        - {name: ring, in: query, description: "Include up to 1,024 `arcs`, or 16,385 with `all`.", schema: {anyOf: [{$ref: "#/components/schemas/Flag"}, {enum: [all]}]}}
        - {name: replicas, in: query, description: "Include what each owner stores for `key`, without read repair. The token must allow reading the key. A node serves 8 such requests at a time, and returns 503 for more.", schema: {$ref: "#/components/schemas/Flag"}}
        - {name: unfinished, in: query, description: Include `unfinished_records`., schema: {$ref: "#/components/schemas/Flag"}}
      responses:
        "200":
          description: The nodes, and the owners of `key` or of all ranges if requested.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Cluster"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}

  /:
    get:
      operationId: getIndex
      tags: [probes]
      summary: Get an index of the API
      security: []
      responses:
        "200":
          description: The index, in the format selected by `Accept`.
          content:
            text/plain: {schema: {type: string}}
            text/html: {schema: {type: string}}
            application/json: {schema: {type: object}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
    options:
      operationId: optionsIndex
      tags: [probes]
      summary: Check readiness, for proxies that probe with `OPTIONS /`
      security: []
      responses:
        "200":
          description: The node is ready for traffic.
          content:
            text/plain: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/NotReady"}
  /ui:
    get:
      operationId: getPage
      tags: [probes]
      summary: Get the web console
      security: []
      responses:
        "200":
          description: The web console.
          content:
            text/html: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /ui/{file}:
    get:
      operationId: getPageFile
      tags: [probes]
      summary: Get a script or the style sheet of the web console
      security: []
      parameters:
        - {name: file, in: path, required: true, description: The file name. It can change between releases., schema: {type: string}, example: app.js}
      responses:
        "200":
          description: The file.
          content:
            text/javascript: {schema: {type: string}}
            text/css: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "404":
          description: There is no such file.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /health:
    get:
      operationId: getHealth
      tags: [probes]
      summary: Check liveness
      security: []
      responses:
        "200":
          description: The process is serving requests.
          content:
            text/plain: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /ready:
    get:
      operationId: getReady
      tags: [probes]
      summary: Check readiness
      security: []
      parameters:
        - name: strict
          in: query
          description: Require a read quorum for every key, and not only for half of the key space.
          schema: {type: boolean, default: false}
        - {name: scope, in: query, description: "With `process`, any ready node of the same process is enough.", schema: {type: string}}
        - {name: consistency, in: query, description: "With `local`, require only the quorums in this zone.", schema: {type: string}}
      responses:
        "200":
          description: The node is ready for traffic.
          content:
            text/plain: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/NotReady"}

  /metrics:
    get:
      operationId: getMetrics
      tags: [monitoring]
      summary: Get Prometheus metrics
      responses:
        "200":
          description: The Prometheus text format, or OpenMetrics if `Accept` prefers it.
          content:
            text/plain: {schema: {type: string}}
            application/openmetrics-text: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/status:
    get:
      operationId: getStatus
      tags: [monitoring]
      summary: Get the status of the node and its peers
      responses:
        "200":
          description: The status of the node and its peers.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Status"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/overview:
    get:
      operationId: getOverview
      tags: [monitoring]
      summary: Get cluster statistics
      description: |
        The node requests them from its peers on demand, at most once per second. Request statistics cover requests for keys, including batch items,
        transactions and Redis commands, in an interval of two seconds.
      responses:
        "200":
          description: The statistics of all nodes, and this node's requests in the last ten minutes.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Overview"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /admin/cluster:
    get:
      operationId: getClusterAsMonitor
      tags: [monitoring]
      summary: Get the nodes without a client token
      responses:
        "200":
          description: The same as `/cluster`.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /admin/top:
    get:
      operationId: getTop
      tags: [monitoring]
      summary: Get the keys and clients that cause load
      description: |
        The `amount` of a row is in requests per second in `hot_keys`, `clients` and `tokens`, in lock waits per second in `contended_keys`, in bytes
        in `large_keys`, and in microseconds in `slow_requests`.

        A row also has an escaped `key` or `null`, a `db`, a `command`, and a `client` with `addr`, `name` and `token`. Contended keys have no command
        or client. `missing_nodes` lists the members that have not contributed.
      responses:
        "200":
          description: The lists of `quorate top`. Keys are null for a monitoring token.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /admin/last-backup:
    post:
      operationId: noteClusterBackup
      tags: [operators]
      summary: Note that a cluster backup has just been completed, or how far the archive is complete
      description: |
        Without parameters, this notes a cluster backup. The node saves the note for the warnings, and its peers learn it from there.

        The time of an archive counts as a backup for the warning `backup_old`. `complete_s=1` means that the follower has no base, which causes a
        warning unless the cluster knows a time of an archive. `complete_s=none` without `archive` retires all archives.
      parameters:
        - name: complete_s
          in: query
          description: The Unix time in seconds up to which the archive is complete, at most 60 s in the future, or `none` if its follower has been retired.
          schema: {type: string, pattern: "^(0*[1-9][0-9]*|none)$"}
        - name: base
          in: query
          description: The state of the follower's base, by default `ok`. The others cause a warning. It requires `complete_s`.
          schema: {type: string, enum: [ok, missing, failing]}
        - name: archive
          in: query
          description: The name of the archive, without control characters. The cluster watches up to 32 separately. It requires `complete_s`.
          schema: {type: string, minLength: 1, maxLength: 512}
        - name: follower
          in: query
          description: Identifies a follower that sends no `archive`. It requires `complete_s`.
          schema: {type: integer, minimum: 0}
      responses:
        "200":
          description: An empty object.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /admin/log:
    post:
      operationId: readLog
      tags: [operators]
      summary: Read a member's log, for `quorate backup --follow`
      description: |
        The request and the response have the binary format of docs/format.md. Logs contain values, so an operator token alone gets 403 if clients
        need a token.

        Once the cluster has had a large collection, a request for records also gets 403 without the header `Quorate-Archive-Format`. That names the
        latest format of archives that the follower can write. Below 4, a request that reaches a record above 8 MiB gets 403 too.
      parameters:
        - {name: request, in: query, required: true, description: "The follower's request, in base64url without padding.", schema: {type: string, pattern: "^[A-Za-z0-9_-]+$"}}
        - {name: node, in: query, description: "The member whose log is read. Default: this node.", schema: {$ref: "#/components/schemas/NodeId"}}
        - {name: Quorate-Client-Token, in: header, description: "`Bearer` and a client token for all keys, if `Authorization` has an operator token.", schema: {type: string}}
      responses:
        "200":
          description: The member's response.
          content:
            application/octet-stream: {}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "424":
          description: The member does not respond, or cannot read its log now.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}

  /admin/convergence:
    get:
      operationId: getConvergence
      tags: [operators]
      summary: Check whether this node and its peers have the same data
      description: |
        This is one node's view. It has no results if anti-entropy is disabled.

        For each of the `peers`, `equal` says whether the two were equal in their last exchange, and `differing` is the number of keys that differed,
        which is a lower bound unless `complete` is true. `as_of_unix_ms` is the time of that result, and `since_unix_ms` the time at which `equal`
        last changed. `ranges` has this node's token ranges, and the peers that share each one.
      responses:
        "200":
          description: The result of the latest comparison with each peer.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
    post:
      operationId: compareReplicas
      tags: [operators]
      summary: Start a comparison with every peer
      responses:
        "200":
          description: The number of peers being compared.
          content:
            application/json:
              schema:
                type: object
                required: [comparing]
                properties: {comparing: {type: integer}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/snapshot:
    post:
      operationId: writeSnapshot
      tags: [operators]
      summary: Write a snapshot now
      responses:
        "200":
          description: The path and size of the result.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Copy"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /admin/backup:
    post:
      operationId: writeBackup
      tags: [operators]
      summary: Write a backup now
      parameters:
        - {name: dir, in: query, required: true, description: The name of the directory to create under `backups` in the data directory., schema: {type: string, pattern: "^[A-Za-z0-9_-][A-Za-z0-9._-]{0,63}$"}}
      responses:
        "200":
          description: The path and size of the result.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Copy"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409": {$ref: "#/components/responses/Exists"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /admin/gone:
    post:
      operationId: declareGone
      tags: [operators]
      summary: Stop waiting for a permanently lost node during a rebuild
      parameters:
        - {name: node, in: query, required: true, description: The id of the lost node., schema: {$ref: "#/components/schemas/NodeId"}}
      responses:
        "200":
          description: The node no longer waits for the lost node.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/clock:
    post:
      operationId: declareTime
      tags: [operators]
      summary: Advance the time used for new versions
      parameters:
        - {name: unix_ms, in: query, required: true, description: Milliseconds since the Unix epoch., schema: {type: integer, minimum: 0, maximum: 140737488355327}}
      responses:
        "200":
          description: The node now issues versions from this time on.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/upgrade/finish:
    post:
      operationId: finishUpgrade
      tags: [operators]
      summary: Finish an upgrade and enable the new features
      responses:
        "200":
          description: All nodes have reached this `level`.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: The `reason` is `upgrade_rejected` if a node is down or runs an earlier version, and `upgrade_unconfirmed` if the request may still take effect.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /admin/layout:
    get:
      operationId: getLayout
      tags: [operators]
      summary: Get the members and the progress of any layout change
      description: |
        The response has the members with their `addresses` and any replica `group`, the `suspended` ones, and as `join` what `serve --join` needs.
        `summary` and `summary_brief` give the state in words, with and without transfer estimates.

        On a removed node, `may_stop` says whether it can be stopped, and `unconfirmed` lists the members that have not confirmed the new layout.

        With replica groups or a shared process, `group_vnodes` has the number of vnodes. `vnodes` is then a sentence, so that older tools fail
        instead of misjudging the layout.
      responses:
        "200":
          description: The current layout.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
    post:
      operationId: changeLayout
      tags: [operators]
      summary: Add, remove and replace nodes
      parameters:
        - {name: epoch, in: query, description: The epoch for which the change was planned., schema: {type: integer, minimum: 0}}
        - {name: add, in: query, description: Comma-separated ids of nodes to add., schema: {type: string}}
        - {name: remove, in: query, description: Comma-separated ids of nodes to remove., schema: {type: string}}
        - {name: lost, in: query, description: Comma-separated ids of nodes to remove whose data is lost., schema: {type: string}}
        - {name: accept, in: query, description: Proceed although a node in `lost` still responds., schema: {type: string, enum: [running-node]}}
        - {name: weight, in: query, description: "New weights, like `n1=2,n4=1`.", schema: {type: string}}
        - {name: zone, in: query, description: "New zones, like `n1=a,n4=b`.", schema: {type: string}}
        - {name: spread_zones, in: query, description: Spread replicas evenly over the zones., schema: {$ref: "#/components/schemas/Flag"}}
        - {name: groups, in: query, description: Whether the new layout has replica groups., schema: {$ref: "#/components/schemas/Flag"}}
        - {name: group, in: query, description: "The groups of some nodes, like `n1=g1,n4=g2`.", schema: {type: string}}
        - {name: n, in: query, description: "The replication factor. If every node has all keys, it rises with the number of nodes by default, up to 3.", schema: {type: integer, minimum: 1}}
        - {name: r, in: query, description: The read quorum., schema: {type: integer, minimum: 1}}
        - {name: w, in: query, description: The write quorum., schema: {type: integer, minimum: 1}}
        - {name: force, in: query, description: Proceed although a majority of the nodes or of some keys' owners is permanently lost., schema: {$ref: "#/components/schemas/Flag"}}
        - {name: plan, in: query, description: Only report which data would move., schema: {$ref: "#/components/schemas/Flag"}}
      responses:
        "200":
          description: The plan's `warnings`, and its `moves` with each receiver's `peak_bytes` and `peak_key_memory_bytes`.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: The change is not possible and was not started.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
    delete:
      operationId: abortLayoutChange
      tags: [operators]
      summary: Abort the change in progress
      parameters:
        - {name: epoch, in: query, required: true, description: The current epoch., schema: {type: integer, minimum: 0}}
      responses:
        "200":
          description: The nodes are voting on the abort.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: No change is in progress.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /admin/suspend:
    post:
      operationId: suspendMember
      tags: [operators]
      summary: Suspend a member that is down
      parameters:
        - {name: node, in: query, required: true, description: The member., schema: {$ref: "#/components/schemas/NodeId"}}
      responses:
        "200":
          description: The nodes are voting on the suspension.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: The member cannot be suspended now.
          content:
            application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /debug/hints:
    get:
      operationId: getHints
      tags: [operators]
      summary: Get stored hints and why they have not been delivered
      responses:
        "200":
          description: The stored hints by target node, and `pending_writes`.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /debug/ae:
    get:
      operationId: getAntiEntropy
      tags: [operators]
      summary: Get anti-entropy statistics
      responses:
        "200":
          description: The last exchange and totals.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /debug/persist:
    get:
      operationId: getPersist
      tags: [operators]
      summary: Get log, snapshot and corruption statistics
      description: |
        `corrupt_frames` counts the corrupt log entries that were found at startup, and `damaged_segments` the segments that contained them.
        `refilled_segments` is 0 until anti-entropy has run with every node that shares keys with this one, and then counts all of them.

        `scrub` has `running`, `progress` (0 to 1), `last_began_unix_ms`, and totals since startup. `truncated_bytes` were removed from the end of the
        log: an unacknowledged write after a crash, or corruption after a clean shutdown. `unfinished_records` counts the locks and pending commits of
        transactions.
      responses:
        "200":
          description: The storage statistics.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /debug/peers:
    get:
      operationId: getPeers
      tags: [operators]
      summary: Get the state, round-trip time and queues of each peer
      responses:
        "200":
          description: The state of each peer.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /debug/ring:
    get:
      operationId: getRing
      tags: [operators]
      summary: Get each node's share of the ring
      parameters:
        - {$ref: "#/components/parameters/queryKey"}
      responses:
        "200":
          description: Each node's share, and the preference list of `key` if requested, owners first.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /internal/put:
    post:
      operationId: putRecord
      tags: [records]
      summary: Store a record on this node only
      security: [{clusterSecret: []}]
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/PutRecord"}}
      responses:
        "200":
          description: Whether the node stored the record.
          content:
            application/json: {schema: {$ref: "#/components/schemas/PutRecordAnswer"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
        "504": {$ref: "#/components/responses/TooLate"}
  /internal/get:
    post:
      operationId: getRecord
      tags: [records]
      summary: Read a record from this node only
      security: [{clusterSecret: []}]
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/GetRecord"}}
      responses:
        "200":
          description: The record, which may be a tombstone.
          content:
            application/json: {schema: {$ref: "#/components/schemas/GetRecordAnswer"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
        "504": {$ref: "#/components/responses/TooLate"}
  /internal/keys:
    post:
      operationId: listRecords
      tags: [records]
      summary: List the keys on this node only
      security: [{clusterSecret: []}]
      requestBody:
        required: false
        content:
          application/json: {schema: {$ref: "#/components/schemas/ListKeys"}}
      responses:
        "200":
          description: One page of records, in token order.
          content:
            application/json: {schema: {$ref: "#/components/schemas/KeysPage"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
        "504": {$ref: "#/components/responses/TooLate"}
  /internal/join:
    get:
      operationId: getJoinInfo
      tags: [records]
      summary: Describe the cluster to a node that joins it
      security: [{clusterSecret: []}]
      responses:
        "200":
          description: The `join` field of `/admin/layout`.
          content:
            application/json: {schema: {type: object}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "503": {$ref: "#/components/responses/Busy"}
  /internal/node:
    get:
      operationId: getNode
      tags: [records]
      summary: Describe this node to a node that looks for its cluster
      description: This is also served at `admin_addr`.
      security: []
      parameters:
        - name: caller
          in: query
          description: The id of the calling node. If it is a member and the layout has changed, the response has the cluster's `fingerprint`.
          schema: {type: string}
      responses:
        "200":
          description: The node's id as `node`, and its `peer_addr`.
          content:
            application/json: {schema: {type: object, required: [node, peer_addr]}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "421": {$ref: "#/components/responses/OtherHost"}

# The default, for operator and monitoring endpoints. Other endpoints override it.
security:
  - operatorToken: []

components:
  securitySchemes:
    clientToken: {type: http, scheme: bearer, description: 'One of `client_tokens`.'}
    operatorToken: {type: http, scheme: bearer, description: 'One of `operator_tokens`, one of `monitoring_tokens` for monitoring, or the cluster secret.'}
    clusterSecret: {type: http, scheme: bearer, description: The cluster secret.}

  parameters:
    key:
      name: key
      in: path
      required: true
      description: Any 1 to 1,024 bytes, percent-encoded. Slashes do not need encoding.
      schema: {type: string, minLength: 1, maxLength: 1024}
    queryKey: {name: key, in: query, description: A key., schema: {type: string, minLength: 1, maxLength: 1024}}
    r: {name: r, in: query, description: Replicas that must respond., schema: {$ref: "#/components/schemas/Replicas"}}
    w: {name: w, in: query, description: Replicas that must acknowledge., schema: {$ref: "#/components/schemas/Replicas"}}
    sloppy: {name: sloppy, in: query, description: "Whether fallback nodes may replace replicas that are down. `true` makes the request plain.", schema: {$ref: "#/components/schemas/Flag"}}
    consistency: {name: consistency, in: query, description: "The consistency mode. Without it, a request whose quorum is a majority is linearizable, or fails.", schema: {enum: [eventual, local, plain, quorum, atomic]}}
    timeout_ms: {name: timeout_ms, in: query, description: The request deadline in milliseconds., schema: {type: integer, minimum: 1, maximum: 60000}}
    wait: {name: wait, in: query, description: Respond only when all owners of the key have stored the write., schema: {enum: [owners]}}
    wait_ms: {name: wait_ms, in: query, description: 'Long poll: wait up to this many milliseconds for the version to differ from `If-None-Match`.', schema: {type: integer, minimum: 1, maximum: 60000}}
    expires_ms: {name: expires_ms, in: query, description: "Instead of `ttl_ms`: when the value expires, in milliseconds since the Unix epoch; up to ten years ahead. A time in seconds is rejected.", schema: {type: integer, minimum: 100000000000}}
    copied_expires_ms: {name: copied_expires_ms, in: query, description: "Instead of `expires_ms`, for tools that copy values: an expiry time that may be more than ten years ahead.", schema: {type: integer, minimum: 100000000000, maximum: 281474976710655}}
    ttl_ms: {name: ttl_ms, in: query, description: The time to live in milliseconds., schema: {type: integer, minimum: 1, maximum: 315360000000}}
    siblings: {name: siblings, in: query, description: Read all values of a key and a context., schema: {$ref: "#/components/schemas/Flag"}}
    text: {name: text, in: query, description: Return values that are text in the field `text`., schema: {$ref: "#/components/schemas/Flag"}}
    writeSiblings: {name: siblings, in: query, description: 'Reject the write unless it has a `Quorate-Context`.', schema: {$ref: "#/components/schemas/Flag"}}
    context: {name: Quorate-Context, in: header, description: 'Replace only the values that this context has seen. It cannot be combined with a condition or an expiry.', schema: {$ref: "#/components/schemas/Context"}}
    idempotencyKey: {name: Quorate-Idempotency-Key, in: header, description: 'Makes the write atomic, and safe to repeat on any node. A repeat gets the first response. It cannot be combined with a context, `wait`, or a plain or local write. Retry only if `GET /cluster` has `idempotency_ttl_ms`, and for at most half of that time.', schema: {type: string, minLength: 1, maxLength: 255}}
    ifNoneMatch: {name: If-None-Match, in: header, description: '304 if the value has one of these ETags, which may be weak or unquoted.', schema: {type: string}}
    ifMatch: {name: If-Match, in: header, description: '412 if the value has none of these ETags. Quotes are optional; 400 if all are weak.', schema: {type: string}}
    writeIfMatch: {name: If-Match, in: header, description: 'Write only if the value has one of these ETags, with `*` if the key has any value, or with `absent` if it has none. Quotes are optional; 400 if all are weak.', schema: {type: string}}
    writeIfNoneMatch: {name: If-None-Match, in: header, description: 'Write only if there is no value.', schema: {enum: ["*"]}}

  headers:
    Version: {description: The version of the value., schema: {type: string, pattern: "^[0-9a-f]{16}-[A-Za-z0-9._-]{1,32}\\.[0-9a-f]+$"}}
    Expires: {description: 'The expiry time in Unix milliseconds, if the value has one.', schema: {type: integer}}
    Context: {description: 'With `siblings=true`: the context for a write that replaces the values in this response.', schema: {$ref: "#/components/schemas/Context"}}
    Replayed: {description: 'Present if this is the response to an earlier request with the same idempotency key.', schema: {type: boolean}}
    SiblingCount: {description: 'The number of values, if the key has several.', schema: {type: integer, minimum: 2}}
    Receipt: {description: 'The nodes that took part in the request: `w=2/3 acks=n1,n3 hinted=n2@n1 quorum=strict`.', schema: {type: string}}

  responses:
    KeyReused:
      description: The idempotency key was used for a different request. Nothing was written.
      content:
        application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
    NoSpace:
      description: A disk is full, or memory is too full for a new key. Nothing was written.
      content:
        application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}
    Value:
      description: The value.
      headers:
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
        Quorate-Expires: {$ref: "#/components/headers/Expires"}
        Quorate-Context: {$ref: "#/components/headers/Context"}
        Quorate-Siblings: {$ref: "#/components/headers/SiblingCount"}
      content: {"*/*": {schema: {type: string, format: binary}}}
    Siblings:
      description: With `siblings=true`, the values of a key that has several.
      headers:
        ETag: {description: 'The version of the newest value, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
        Quorate-Context: {$ref: "#/components/headers/Context"}
        Quorate-Siblings: {$ref: "#/components/headers/SiblingCount"}
      content:
        application/json:
          schema:
            type: object
            required: [siblings]
            properties: {siblings: {$ref: "#/components/schemas/Siblings"}}
    TooManySiblings:
      description: A write with a context would leave too many values, or too many bytes of them. Nothing was written.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    NotModified:
      description: The value has one of the versions in `If-None-Match`.
      headers:
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
    Written:
      description: The write succeeded.
      headers:
        Quorate-Replayed: {$ref: "#/components/headers/Replayed"}
        Quorate-Expires: {$ref: "#/components/headers/Expires"}
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
    Sum:
      description: The new value of the counter, in decimal.
      headers:
        Quorate-Replayed: {$ref: "#/components/headers/Replayed"}
        Quorate-Expires: {$ref: "#/components/headers/Expires"}
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
      content: {text/plain: {schema: {type: string, pattern: "^-?[0-9]+$"}}}
    NotUpdated:
      description: The update does not apply to the value, and has changed nothing. `reason` is `not_an_integer`, `overflow`, `below_minimum`, `above_maximum` or `siblings`.
      headers:
        Quorate-Replayed: {$ref: "#/components/headers/Replayed"}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    BadRequest:
      description: A key, parameter, header or body is invalid. `parameter` identifies it.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Unauthorized:
      description: The token is missing or unknown.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Forbidden:
      description: The token lacks permission, or the request is cross-origin.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    NoValue:
      description: The key has no value on a read quorum of replicas.
      headers:
        Quorate-Context: {$ref: "#/components/headers/Context"}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Unreadable:
      description: The key has a Redis collection that is too large for one value, or has lost elements. `reason` is `large_collection` or `lost_page`.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Exists:
      description: A backup with this name already exists.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    OtherVersion:
      description: The value has none of the versions in `If-Match`.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    ConditionFailed:
      description: The condition does not hold, and the write has not taken effect, although non-atomic reads may have seen its value. `current` is the current version, or null.
      headers:
        Quorate-Replayed: {$ref: "#/components/headers/Replayed"}
        ETag: {description: 'The current version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLarge:
      description: The body is larger than `limit_bytes`.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLong:
      description: The path and query exceed 4 KiB (8 KiB for `/keys` and `/watch`).
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    HeadTooLong:
      description: The headers exceed 64 lines or 16 KiB.
    Encoded:
      description: The value has a content encoding, or the request is a browser form submission.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    OtherHost:
      description: 'The `Host` is not allowed, or the node does not own the key of the record.'
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    NotReady:
      description: The node is not ready for traffic. `detail` gives the reason.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Busy:
      description: The node is overloaded or not ready.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooFewReplicas:
      description: Too few replicas are available, or the node is overloaded. For a write, `outcome` says whether it may have taken effect.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLate:
      description: The request timed out. For a write, `outcome` says whether it may have taken effect.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}

  schemas:
    NodeId: {type: string, pattern: "^[A-Za-z0-9._-]{1,32}$"}
    Flag: {enum: ["true", "yes", "on", "1", "false", "no", "off", "0"]}
    Context: {type: string, description: 'Opaque text from a read with `siblings=true`, or `none` for a client that has seen nothing.', pattern: "^[A-Za-z0-9_-]+$"}
    Siblings:
      description: The values of a key, newest first.
      type: array
      minItems: 2
      items:
        type: object
        required: [version]
        properties:
          version: {type: string}
          value: {type: string, contentEncoding: base64}
          text: {type: string, description: "In a batch with `text=true`, instead of `value`."}
          expires_ms: {type: integer}
          content_type: {type: string}
    Replicas:
      description: A number up to `n`, or `one`, `quorum` or `all`.
      oneOf: [{type: integer, minimum: 1, maximum: 1024}, {enum: [one, quorum, all]}]
    TtlOrNone:
      oneOf: [{type: integer, minimum: 1, maximum: 315360000000}, {enum: [none]}]
    Problem:
      description: An error response as defined in RFC 9457.
      type: object
      required: [type, title, status, detail]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        detail: {type: string}
        parameter: {type: string}
        item: {type: integer, description: "The position of the item that has failed a transaction, from 0."}
        limit_bytes: {type: integer}
        needed: {type: integer}
        acked: {type: integer}
        outcome: {enum: [rejected, indeterminate, acknowledged]}
        current: {type: [string, "null"]}
        version: {type: [string, "null"]}
        lacking: {type: array, items: {$ref: "#/components/schemas/NodeId"}}
        reason: {type: string, description: "`not_a_member` from a node that is not in the cluster, why an update does not apply, `large_collection`, `lost_page`, or `upgrade_rejected` or `upgrade_unconfirmed`."}
        members: {type: array, items: {type: string}, description: Addresses to use instead of a node that is not in the cluster.}
    Item:
      description: Requires `key` or `key_base64`. A put also requires `text` or `value`, and may have `content_type` and either `ttl_ms` or `expires_ms`. An add requires `by`, and may have `min` and `max`. An expire requires `ttl_ms` or `expires_ms`, and only there `ttl_ms` may be `none`. A check requires a condition, and is allowed only in a transaction. A get may have no condition, and only a put or a delete may have a context.
      type: object
      required: [op]
      additionalProperties: false
      properties:
        op: {enum: [get, put, delete, add, expire, check, take_staged, put_staged]}
        elements: {type: integer, minimum: 0, description: "With `take_staged`: the number of elements that the staging key must have."}
        key: {type: string, minLength: 1, maxLength: 1024}
        key_base64: {type: string, contentEncoding: base64}
        value: {type: string, contentEncoding: base64}
        text: {type: string, description: "Instead of `value`."}
        if_match: {type: [string, "null"], description: "The `match` of a get, or what `If-Match` accepts. `null` means no condition."}
        if_none_match: {enum: ["*"]}
        expires_ms: {type: integer, minimum: 100000000000}
        copied_expires_ms: {type: integer, minimum: 100000000000, maximum: 281474976710655, description: "Instead of `expires_ms`, for a time that may be more than ten years ahead."}
        ttl_ms: {$ref: "#/components/schemas/TtlOrNone"}
        by: {type: integer, format: int64}
        min: {type: integer, format: int64}
        max: {type: integer, format: int64}
        content_type: {type: string, maxLength: 255}
        context: {$ref: "#/components/schemas/Context"}
    Result:
      description: The status that a single request would have returned. A failed item also has the fields of an error response.
      type: object
      required: [status]
      properties:
        status: {type: integer}
        version: {type: [string, "null"]}
        match: {type: string, description: "For a get, also of an absent key: the `if_match` that holds while the key is unchanged."}
        sloppy: {const: true, description: The item had a sloppy quorum.}
        value: {type: string, contentEncoding: base64}
        text: {type: string, description: "With `text=true`, instead of `value`."}
        expires_ms: {type: integer}
        content_type: {type: string}
        sibling_count: {type: integer, minimum: 2}
        context: {$ref: "#/components/schemas/Context"}
        siblings: {$ref: "#/components/schemas/Siblings"}
    Page: {type: object, description: Diagnostic data. Later releases may add fields.}
    Cluster:
      type: object
      required: [node, nodes, n, r, w]
      properties:
        node: {$ref: "#/components/schemas/NodeId"}
        nodes:
          type: array
          items:
            type: object
            required: [id, addr, state]
            properties:
              id: {$ref: "#/components/schemas/NodeId"}
              addr: {type: string}
              state: {type: string}
              membership: {enum: [member, joining, leaving], description: Whether a layout change adds or removes the node.}
              zone: {type: [string, "null"]}
              group: {type: string, description: Only in a cluster with replica groups.}
              weight: {type: [number, "null"], description: "`null` for nodes that own no keys yet."}
        n: {type: integer}
        r: {type: integer}
        w: {type: integer}
        vnodes: {type: integer}
        spread_zones: {type: boolean}
        cluster_id: {type: [string, "null"], description: The random id that tells this cluster from others.}
        name: {type: string, description: 'The setting `cluster` of `nodes.json`, if there is one.'}
        level: {type: integer, description: The upgrade level of the cluster.}
        idempotency_ttl_ms: {type: integer, description: How long idempotency keys last. It is missing unless all nodes honor them.}
        unfinished_records: {type: integer, description: The locks and pending commits that this node stores.}
        fingerprint: {type: string, description: Rings with the same fingerprint place all keys identically.}
        epoch: {type: integer, description: Increases whenever the layout changes.}
        changing: {type: boolean, description: Whether a layout change is in progress.}
        place: {description: "The position of `key` on the ring, and its `owners` as indexes into `nodes`."}
        arcs: {description: "The start of each range of the ring, from 0 to 1, and its owners."}
        summary:
          type: object
          properties:
            level: {description: "`ok`, `degraded` or `failing`."}
            text: {description: The cluster's health in words.}
            health: {description: "The first part of that text, as `text` and as `brief`, without hint counts and estimates."}
            change: {description: "Its second part, in the same form, or `null`."}
            outage: {description: "A sentence about requests that cannot be served, or `null`."}
            warnings: {description: "Conditions that need an operator, each with a `kind`, a `text` and a `node`, which is empty if the whole cluster is the cause."}
            archive: {description: "The archive that is furthest behind, or `null` until one has its first full export. `complete_s` is the Unix second up to which it is complete, `behind_s` the age of that second, and `is_stalled` whether that causes a warning."}
            archives: {description: "The same for each archive, by its name. Omitted if there is none, and for client tokens."}
            is_archive_starting: {description: Present if `archive_stalled` only means that a first full export is in progress.}
            groups: {description: "Only with replica groups: each group's `name`, `nodes` and `share` of the keys."}
            zones: {description: "If there are several: each zone's `name`, `nodes` and `rtt_ms` from this node. `is_essential` means that some keys would have no quorum without it."}
            zone_loss: {description: A sentence about the essential zones.}
        replicas:
          type: array
          items:
            type: object
            required: [node, state]
            properties:
              node: {$ref: "#/components/schemas/NodeId"}
              state: {enum: [current, stale, unreachable], description: "`stale` if another owner has a write that this one lacks, and `unreachable` if it did not respond within a second."}
              version: {type: string, description: Absent if the owner has no record.}
              deleted: {type: boolean}
              sibling_count: {type: integer, description: "The number of values if the record has several, and otherwise 0."}
    Overview:
      type: object
      required: [nodes]
      properties:
        nodes:
          description: One entry per node, starting with the one that responds.
          type: array
          items:
            type: object
            description: Figures that the node has never reported are `null`.
            required: [id]
            properties:
              id: {$ref: "#/components/schemas/NodeId"}
              admin_addr: {type: [string, "null"]}
              version: {type: [string, "null"]}
              uptime_ms: {type: [integer, "null"]}
              keys: {type: [integer, "null"], description: Includes tombstones and the journals of transactions.}
              tombstones: {type: [integer, "null"]}
              bytes: {type: [integer, "null"], description: The size of its records.}
              disk_free_bytes: {type: [integer, "null"]}
              memory_bytes: {type: [integer, "null"], description: "The resident memory of the process. For other nodes, this and its limit are renewed after one second per member, and are `null` while the node is down."}
              max_memory_bytes: {type: [integer, "null"]}
              key_memory_bytes: {type: [integer, "null"], description: The memory of the keys and hints.}
              max_key_memory_bytes: {type: [integer, "null"]}
              requests_per_s: {type: [number, "null"], description: The requests that it coordinates. Their latencies are 0 if there are none.}
              failed_per_s: {type: [number, "null"]}
              p50_us: {type: [integer, "null"]}
              p99_us: {type: [integer, "null"]}
              hints: {type: [integer, "null"], description: The hints that this node holds.}
              hints_for: {type: integer, description: The hints that the responding node holds for this node.}
              next_share: {type: [number, "null"], description: The share of the ring after the current layout change.}
              age_ms: {type: [integer, "null"], description: The age of these figures. A node that is down keeps the last ones.}
        totals: {type: object, description: "The sums of `bytes`, `disk_free_bytes`, `hints`, `requests_per_s` and `failed_per_s` over the `nodes` that responded, their highest `p99_us`, and `distinct_keys`, an estimate of the number of keys in the cluster. A shared disk counts once."}
        change: {type: [object, "null"], description: "The `transfers` of the current layout change: for each `node` that receives data, `received_bytes`, and estimates of `total_bytes`, `left_bytes`, `bytes_per_s` and `left_ms`."}
        ready_to_join: {type: array, description: The nodes that wait to be added., items: {$ref: "#/components/schemas/NodeId"}}
        latest: {type: [object, "null"], description: The request statistics of this node in the latest interval.}
        history: {type: object, description: Those of the last ten minutes. Each of its `marks` has the `node` whose `state` changed at `unix_ms`.}
    Status:
      type: object
      required: [node, keys, peers]
      properties:
        node: {$ref: "#/components/schemas/NodeId"}
        keys: {type: integer}
        cluster_id: {description: The cluster's random id.}
        cluster_id_confirmed: {description: Whether that id is checked yet.}
        instance: {description: The random id of this process.}
        insecure: {description: Whether `--insecure` is in effect.}
        atomic_by_default: {description: Whether the node's `consistency` is `atomic`.}
        plain_by_default: {description: Whether the node's `consistency` is `plain`.}
        required_auth:
          description: Whether the node requires credentials from clients, and from operators and monitoring.
          type: object
          properties: {clients: {type: boolean}, operators: {type: boolean}}
        peers: {type: object}
    Copy:
      type: object
      required: [path, bytes]
      properties: {path: {type: string}, bytes: {type: integer}, has_pages: {type: boolean, description: In a backup of a cluster that has had large collections.}, files: {type: integer, description: The number of files in a backup.}}
    Record:
      description: Requires `key` or `key_base64`, and `version` or `ts` with `writer_id`.
      type: object
      additionalProperties: false
      properties:
        key: {type: string, minLength: 1, maxLength: 1024}
        key_base64: {type: [string, "null"], contentEncoding: base64}
        value: {type: string, contentEncoding: base64}
        deleted: {type: boolean}
        expires_ms: {type: [integer, "null"], minimum: 1, maximum: 281474976710655}
        content_type: {type: [string, "null"], minLength: 1, maxLength: 255}
        ts: {type: integer, minimum: 0, maximum: 18446744073709551615}
        writer_id: {$ref: "#/components/schemas/NodeId"}
        incarnation: {type: integer, minimum: 0, maximum: 18446744073709551615}
        version: {type: string}
    PutRecord:
      type: object
      required: [record]
      additionalProperties: false
      properties: {record: {$ref: "#/components/schemas/Record"}, hint_for: {$ref: "#/components/schemas/NodeId"}}
    PutRecordAnswer:
      type: object
      required: [ok, stored]
      properties: {ok: {const: true}, stored: {type: boolean}, superseded_by: {type: string, description: The newer version that the node already has.}, below: {type: string, description: The timestamp below which the node rejects all writes.}}
    GetRecord:
      type: object
      additionalProperties: false
      description: Requires either `key` or `key_base64`.
      properties: {key: {type: [string, "null"], minLength: 1, maxLength: 1024}, key_base64: {type: [string, "null"], contentEncoding: base64}}
    GetRecordAnswer:
      type: object
      required: [found]
      properties: {found: {type: boolean}, record: {$ref: "#/components/schemas/Record"}}
    ListKeys:
      type: object
      additionalProperties: false
      properties:
        after: {type: [string, "null"], minLength: 1, maxLength: 1024}
        after_base64: {type: [string, "null"], contentEncoding: base64}
        limit: {type: [integer, "null"], minimum: 1, maximum: 1000}
    KeysPage:
      type: object
      required: [keys]
      properties:
        keys: {type: object, additionalProperties: {$ref: "#/components/schemas/Record"}}
        keys_base64: {type: array, items: {$ref: "#/components/schemas/Record"}}
        next: {type: string, description: Present if there may be more keys.}
        next_base64: {type: string}

openapi: 3.1.0
info:
  title: Watchcast
  summary: A replicated key-value store whose every change reaches all watchers at once
  description: >-
    Each node takes each request, and forwards it to the leader where necessary. Keys are written as in a
    NATS subject, and so are patterns: * matches one token, > matches one or more tokens at the end. A request
    that names a user of --nats-config needs the permissions that the user has over NATS, otherwise the response
    is 403.
  version: "1"
  license: {name: Apache 2.0, identifier: Apache-2.0}
security: [{}, {bearer: []}, {password: []}]
paths:
  /v1/kv:
    get:
      summary: List keys with their values, at one revision
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: Pattern of the keys}
        - {$ref: "#/components/parameters/stale"}
      responses:
        "200":
          description: One JSON object for each key, a line each, in the order of the keys
          headers: {Watch-Revision: {schema: {type: integer}}}
          content: {application/jsonl: {schema: {$ref: "#/components/schemas/Key"}}}
        default: {$ref: "#/components/responses/error"}
  /v1/kv/{key}:
    parameters:
      - {name: key, in: path, required: true, schema: {type: string}, example: app.color}
    get:
      summary: Read a key
      parameters:
        - {name: rev, in: query, schema: {type: integer}, description: "Return the value that the key had at this revision. The response is 404 if it did not exist then, and 410 if the history no longer reaches back that far"}
        - {$ref: "#/components/parameters/stale"}
        - {name: If-None-Match, in: header, schema: {type: string}, description: "ETag that the client has; if it is still current, the response is 304"}
      responses:
        "200":
          description: The value
          headers:
            ETag: {schema: {type: string}, description: Revision of the last change}
            Kv-Ttl: {schema: {type: string}, description: Rest of the key's time to live}
          content: {application/octet-stream: {}}
        "304": {description: The key has not changed}
        default: {$ref: "#/components/responses/error"}
    put:
      summary: Set a key
      parameters:
        - {name: ttl, in: query, schema: {type: string}, example: 30s, description: Time to live of the key}
        - {$ref: "#/components/parameters/ifMatch"}
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/id"}
        - {$ref: "#/components/parameters/author"}
      requestBody: {description: The value, content: {"*/*": {}}}
      responses:
        "200": {$ref: "#/components/responses/written"}
        default: {$ref: "#/components/responses/error"}
    delete:
      summary: Delete a key
      parameters:
        - {name: purge, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Also drop the key's history, even if the key is already deleted"}
        - {$ref: "#/components/parameters/author"}
        - {$ref: "#/components/parameters/ifMatch"}
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/id"}
      responses:
        "200": {$ref: "#/components/responses/written"}
        default: {$ref: "#/components/responses/error"}
  /v1/history/{key}:
    parameters:
      - {name: key, in: path, required: true, schema: {type: string}, example: app.color}
    get:
      summary: List the versions of a key, newest first
      parameters: [{$ref: "#/components/parameters/stale"}]
      responses:
        "200":
          description: The versions. The response is 404 if there are none, and 410 if history is off or the key has only had a TTL
          content:
            application/json:
              schema:
                type: object
                required: [key, versions]
                properties:
                  key: {type: string}
                  versions: {type: array, items: {$ref: "#/components/schemas/Version"}}
        default: {$ref: "#/components/responses/error"}
  /v1/retention:
    get:
      summary: Show the history settings of the cluster
      responses:
        "200": {description: The settings, content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
        default: {$ref: "#/components/responses/error"}
    put:
      summary: Turn history on or off, or change its limits
      description: Turning it on ends rollbacks to versions without history. Turning it off drops all past versions.
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
      responses:
        "200": {description: The new settings, content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
        default: {$ref: "#/components/responses/error"}
  /v1/tree:
    get:
      summary: Browse the keys as a tree, or search in their names
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: "Where to look: > for all keys, or the first tokens and >, as in app.>"}
        - {name: find, in: query, schema: {type: string}, description: "Return the keys that have this text in their name, in upper or lower case, instead of the branches"}
        - {name: after, in: query, schema: {type: string}, description: "Continue after this: next of the page before"}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 100}, description: Maximum number of entries}
        - {$ref: "#/components/parameters/stale"}
      responses:
        "200":
          description: A page, at one revision
          content:
            application/json:
              schema:
                type: object
                required: [revision, keys, entries]
                properties:
                  revision: {type: integer}
                  keys: {type: integer, description: Number of keys that match}
                  next: {type: string, description: "There may be more: give this as after. A search that takes long stops here even without a find"}
                  entries: {type: array, items: {$ref: "#/components/schemas/Branch"}}
        default: {$ref: "#/components/responses/error"}
  /v1/batch:
    post:
      summary: Make several changes, all or none
      parameters: [{$ref: "#/components/parameters/id"}, {$ref: "#/components/parameters/author"}]
      requestBody:
        content:
          application/json:
            schema:
              type: array
              minItems: 1
              maxItems: 128
              items:
                type: object
                required: [op, key]
                properties:
                  op: {enum: [put, delete, renew, check]}
                  key: {type: string}
                  value: {type: string}
                  base64: {type: string, description: "The value, if it is not valid UTF-8"}
                  purge: {type: boolean, description: "In a delete: also drop the key's history"}
                  if_rev: {type: integer, description: "Only if the key is at this revision; 0: only if it does not exist"}
                  ttl: {type: string, example: 30s, description: Time to live of a put or renewal}
      responses:
        "200": {$ref: "#/components/responses/written"}
        default: {$ref: "#/components/responses/error"}
  /v1/watch:
    get:
      summary: Watch keys, as server-sent events
      parameters:
        - {name: match, in: query, required: true, schema: {type: string}, description: Pattern of the keys}
        - {name: initial, in: query, allowEmptyValue: true, schema: {type: boolean}, description: Begin with the current values}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: "Continue after this event, or this revision. If changes since then may be missing, and after 0, the stream begins with reset"}
      responses:
        "200":
          description: An event without a name is a change; the others are synced, lost, reset, stale and fresh
          content: {text/event-stream: {schema: {$ref: "#/components/schemas/Change"}}}
        default: {$ref: "#/components/responses/error"}
  /v1/status:
    get:
      summary: Status of the node
      responses:
        "200": {description: The status, content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/error"}
  /v1/watchers:
    get:
      summary: Slow watchers, the slowest first
      responses:
        "200":
          description: Slow watchers in the process and over HTTP, and slow clients of the embedded NATS server
          content:
            application/json:
              schema:
                type: object
                properties:
                  watchers: {type: array, items: {type: object, properties: {filter: {type: string}, dropped: {type: integer}, pending: {type: integer}}}}
                  clients: {type: array, items: {type: object, properties: {name: {type: string}, address: {type: string}, waiting_bytes: {type: integer}}}}
        default: {$ref: "#/components/responses/error"}
  /v1/members:
    get:
      summary: Members of the cluster, as this node knows them
      parameters:
        - {name: leader, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "As the leader knows them, with its contact to each"}
      responses:
        "200": {description: "The members. With removed: true this node was removed, and does not know them", content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/error"}
    post:
      summary: Add a node as a member, such as one that was removed
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [id, raft]
              properties:
                id: {type: string}
                raft: {type: string, example: "n4:7000", description: The node's Raft address}
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/{id}:
    parameters: [{$ref: "#/components/parameters/member"}]
    delete:
      summary: Remove a member
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/{id}/promote:
    parameters: [{$ref: "#/components/parameters/member"}]
    post:
      summary: Make a non-voter a voter
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/{id}/demote:
    parameters: [{$ref: "#/components/parameters/member"}]
    post:
      summary: Make a voter a non-voter
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/{id}/lead:
    parameters: [{$ref: "#/components/parameters/member"}]
    post:
      summary: Transfer leadership to this member
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/lead:
    post:
      summary: Transfer leadership to any other voter
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/backup:
    get:
      summary: Back up the whole state, at one revision; only the leader does without stale
      parameters:
        - {$ref: "#/components/parameters/stale"}
        - {name: min_revision, in: query, schema: {type: integer}, description: "With stale: wait until the node has applied this revision"}
      responses:
        "200": {description: A backup, content: {application/octet-stream: {}}}
        default: {description: The reason for the failure, content: {text/plain: {}}}
    put:
      summary: Replace the whole state with a backup; only the leader accepts this
      requestBody: {required: true, content: {application/octet-stream: {}}}
      responses:
        "200":
          description: The backup was restored
          content:
            application/json:
              schema:
                type: object
                properties:
                  cluster: {type: string}
                  revision: {type: integer}
                  keys: {type: integer}
                  backup_cluster: {type: string}
                  backup_revision: {type: integer}
        default: {description: The reason for the failure, content: {text/plain: {}}}
  /healthz:
    get:
      summary: Whether the process runs
      security: [{}]
      responses: {"200": {description: It runs}}
  /readyz:
    get:
      summary: Whether the node can serve requests
      security: [{}]
      responses: {"200": {description: It can}, "503": {description: The reason why it cannot}}
  /metrics:
    get:
      summary: Metrics for Prometheus
      responses:
        "200": {description: The metrics, content: {text/plain: {}}}
        default: {$ref: "#/components/responses/error"}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: A token of --http-token-file}
    password: {type: http, scheme: basic, description: "A user of --nats-config, or a token as the password of any other name"}
  parameters:
    stale: {name: stale, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Read what this node has, also while there is no leader"}
    author: {name: Watch-Author, in: header, schema: {type: string, maxLength: 128}, description: "Author for the history and the write log. For an authenticated user, the user's name is recorded instead"}
    ifMatch: {name: If-Match, in: header, schema: {type: string}, example: '"5"', description: "Only if the key is at this revision, or one of several; *: only if it exists. Otherwise the response is 412"}
    ifNoneMatch: {name: If-None-Match, in: header, schema: {type: string}, example: "*", description: "Only if the key is at none of these revisions; *: only if it does not exist. Otherwise the response is 412"}
    id: {name: Idempotency-Key, in: header, schema: {type: string, maxLength: 64}, description: "Of several requests with the same id only the first takes effect; the others get its response"}
    member: {name: id, in: path, required: true, schema: {type: string}, description: The member's node ID}
  responses:
    members:
      description: "The members after the change. With restart: true, the added node must be restarted"
      content: {application/json: {schema: {type: object}}}
    written:
      description: The change is on the disks of a majority
      headers: {ETag: {schema: {type: string}}}
      content:
        application/json:
          schema: {type: object, required: [revision], properties: {revision: {type: integer}}}
    error:
      description: The reason, and what to do
      content:
        application/json:
          schema: {type: object, required: [code, error], properties: {code: {type: string}, error: {type: string}}}
  schemas:
    Key:
      type: object
      required: [key, revision]
      properties:
        key: {type: string}
        value: {type: string}
        base64: {type: string, description: "The value, if it is not valid UTF-8"}
        revision: {type: integer}
        time: {type: string, format: date-time}
        ttl: {type: string}
    Version:
      type: object
      required: [op, revision, size]
      properties:
        op: {enum: [put, delete, purge, ttl], description: "ttl: the key was given a TTL, and such values are not kept"}
        revision: {type: integer}
        time: {type: string, format: date-time}
        author: {type: string}
        verified: {type: boolean, description: A node authenticated the author}
        size: {type: integer, description: Bytes of the value}
        value: {type: string, description: "Omitted once the values exceed 64 KiB in total; read those with ?rev="}
        base64: {type: string, description: "The value, if it is not valid UTF-8"}
    Retention:
      type: object
      required: [enabled]
      properties:
        enabled: {type: boolean}
        versions: {type: integer, maximum: 100, description: "Versions kept per key, at least 2; 0 keeps the current limit"}
        max_bytes: {type: integer, description: "Budget for all past versions; 0 keeps the current limit"}
        bytes: {type: integer, readOnly: true, description: Size of all past versions}
    Branch:
      description: A key, or the number of keys below a token
      type: object
      properties:
        match: {type: string, description: "Pattern of the keys below a token, as in app.>"}
        keys: {type: integer, description: Number of keys that match}
        key: {type: string, description: "A key; then the fields below are its own"}
        revision: {type: integer}
        time: {type: string, format: date-time}
        size: {type: integer, description: Bytes of the value}
        preview: {type: string, description: "The beginning of the value, if it is text"}
    Change:
      allOf:
        - {$ref: "#/components/schemas/Key"}
        - {type: object, required: [op], properties: {op: {enum: [put, delete, expire]}, prev_revision: {type: integer}}}

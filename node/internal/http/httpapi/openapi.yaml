openapi: 3.1.0
info:
  title: Watchcast
  summary: A replicated key-value store that fans out every change to its watchers
  description: >-
    Any node accepts requests and forwards them to the leader when necessary. Keys and patterns use NATS
    subject syntax: * matches one token, > matches one or more tokens at the end. A request
    that authenticates as a --nats-config user is subject to that user's NATS permissions, and gets 403 if they
    deny it.
  version: "1"
  license: {name: Apache 2.0, identifier: Apache-2.0}
security: [{}, {bearer: []}, {password: []}]
paths:
  /v1/kv:
    get:
      summary: List keys with their values, at one revision
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: Key pattern}
        - {$ref: "#/components/parameters/stale"}
      responses:
        "200":
          description: One JSON object per line, sorted by key
          headers:
            Watch-Revision: {schema: {type: integer}}
            Watch-Restored: {description: When a backup was last restored, schema: {type: string, format: date-time}}
          content: {application/jsonl: {schema: {$ref: "#/components/schemas/Key"}}}
        default: {$ref: "#/components/responses/error"}
  /v1/kv/{key}:
    parameters:
      - {name: key, in: path, required: true, schema: {type: string}, example: app.color}
    get:
      summary: Read a key
      parameters:
        - {name: rev, in: query, schema: {type: integer}, description: "Return the value that the key had at this revision. The response is 404 if it did not exist then, and 410 if the history no longer reaches back that far. Keys with a TTL have no history, and get either response"}
        - {$ref: "#/components/parameters/stale"}
        - {name: If-None-Match, in: header, schema: {type: string}, description: "ETag of the client's cached value; if it is still current, the response is 304"}
      responses:
        "200":
          description: The value
          headers:
            ETag: {schema: {type: string}, description: Revision of the last change}
            Kv-Ttl: {schema: {type: string}, description: The key's remaining TTL}
            Watch-Type: {schema: {$ref: "#/components/schemas/Type"}}
            Watch-Spelling: {schema: {$ref: "#/components/schemas/Spelling"}}
            Watch-Blank: {schema: {$ref: "#/components/schemas/Blank"}}
            Watch-Place: {schema: {$ref: "#/components/schemas/Place"}}
            Watch-Clock: {$ref: "#/components/headers/clock"}
          content: {application/octet-stream: {}}
        "304": {description: The key has not changed}
        default: {$ref: "#/components/responses/error"}
    put:
      summary: Set a key
      parameters:
        - {name: ttl, in: query, schema: {type: string}, example: 30s, description: TTL of the key}
        - {name: keep_ttl, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Keep the key's deadline, if it has one. A missing key gets 404, unless If-None-Match is *. Excludes ttl"}
        - {name: type, in: query, schema: {$ref: "#/components/schemas/Type"}}
        - {name: spelling, in: query, schema: {$ref: "#/components/schemas/Spelling"}}
        - {name: blank, in: query, allowEmptyValue: true, schema: {$ref: "#/components/schemas/Blank"}}
        - {name: place, in: query, schema: {$ref: "#/components/schemas/Place"}}
        - {$ref: "#/components/parameters/message"}
        - {$ref: "#/components/parameters/window"}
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
        - {name: purge, in: query, allowEmptyValue: true, schema: {enum: ["true", "false", history]}, description: "Also drop the key's history, even if the key is already deleted. With history, drop only the older versions, and keep the key"}
        - {$ref: "#/components/parameters/message"}
        - {$ref: "#/components/parameters/window"}
        - {$ref: "#/components/parameters/author"}
        - {$ref: "#/components/parameters/ifMatch"}
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/id"}
      responses:
        "200": {$ref: "#/components/responses/written"}
        default: {$ref: "#/components/responses/error"}
  /v1/history:
    get:
      summary: List the recent changes of the keys that match a pattern, newest first
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: Key or pattern}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 20}, description: "Maximum number of revisions. A page also ends after about 128 KiB, but never within a revision"}
        - {name: before, in: query, schema: {type: integer, minimum: 1}, description: "Pagination cursor: the last revision of the previous page"}
        - {name: at, in: query, schema: {type: string, format: date-time}, description: "List nothing, and return the revision at which the keys had the state of this time"}
        - {$ref: "#/components/parameters/stale"}
      responses:
        "200":
          description: A page. The response is 410 if history is off or does not cover the time, and 413 if the search takes more than 8 s
          content:
            application/json:
              schema:
                type: object
                required: [revision, floor, revisions, more]
                properties:
                  revision: {type: integer, description: "The store's revision, or the result for at"}
                  floor: {type: integer, description: Changes up to this revision may be missing}
                  more: {type: boolean, description: There are older revisions}
                  gaps:
                    description: The newest 10 keys whose changes before a revision were dropped by the limit per key, not by a purge
                    type: array
                    items: {type: object, required: [key, before], properties: {key: {type: string}, before: {type: integer}}}
                  revisions: {type: array, items: {$ref: "#/components/schemas/Revision"}}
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
  /v1/rights:
    get:
      summary: Find out whether the user may change a key, or some of the keys that match a pattern
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: Key or pattern}
      responses:
        "200":
          description: What the user may do
          content:
            application/json:
              schema: {type: object, required: [put, delete], properties: {put: {type: boolean}, delete: {type: boolean}}}
        default: {$ref: "#/components/responses/error"}
  /v1/retention:
    get:
      summary: Get the cluster's history settings
      responses:
        "200": {description: The settings, content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
        default: {$ref: "#/components/responses/error"}
    put:
      summary: Turn history on or off, or change its limits
      description: Turning it on prevents downgrading to versions without history. Turning it off drops all past versions.
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
      responses:
        "200": {description: The new settings, content: {application/json: {schema: {$ref: "#/components/schemas/Retention"}}}}
        default: {$ref: "#/components/responses/error"}
  /v1/tree:
    get:
      summary: Browse the keys as a tree, or search their names
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, description: "Scope: > for all keys, or a prefix followed by >, as in app.>"}
        - {name: find, in: query, schema: {type: string}, description: "Return the keys whose names contain this string, ignoring case, instead of branches"}
        - {name: after, in: query, schema: {type: string}, description: "Pagination cursor: the next field of the previous page"}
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
                  next: {type: string, description: "Set if there may be more entries; pass it as after. One request searches up to 50,000 keys, so a page can have next but no entries"}
                  entries: {type: array, items: {$ref: "#/components/schemas/Branch"}}
        default: {$ref: "#/components/responses/error"}
  /v1/batch:
    post:
      summary: Apply several changes atomically
      description: Conditions and TTLs are fields of the operations. As headers or parameters, they get 400.
      parameters: [{$ref: "#/components/parameters/id"}, {$ref: "#/components/parameters/window"}, {$ref: "#/components/parameters/author"}, {$ref: "#/components/parameters/message"}]
      requestBody:
        content:
          application/json:
            schema:
              type: array
              minItems: 1
              maxItems: 4096
              items:
                type: object
                required: [op]
                properties:
                  op: {enum: [put, delete, renew, check, unchanged]}
                  key: {type: string, description: "Required, except in an unchanged"}
                  value: {type: string}
                  base64: {type: string, description: "The value, if it is not valid UTF-8"}
                  purge: {type: boolean, description: "In a delete: also drop the key's history"}
                  if_rev: {type: integer, description: "Only if the key is at this revision; 0: only if it does not exist"}
                  ttl: {type: string, example: 30s, description: TTL for a put or renewal}
                  keep_ttl: {type: boolean, description: "In a put without ttl: keep the key's deadline, if it has one. The key must exist, unless if_rev is 0"}
                  type: {$ref: "#/components/schemas/Type"}
                  spelling: {$ref: "#/components/schemas/Spelling"}
                  blank: {$ref: "#/components/schemas/Blank"}
                  place: {$ref: "#/components/schemas/Place"}
                  match: {type: string, example: "app.>", description: "In an unchanged: a prefix followed by >, or > for all keys"}
                  since: {type: integer, description: "In an unchanged: only if no matching key without a TTL has changed after this revision"}
      responses:
        "200": {$ref: "#/components/responses/written"}
        default: {$ref: "#/components/responses/error"}
  /v1/clock:
    get:
      summary: Read the leader's clock before a large write with Watch-Window
      responses:
        "204":
          description: The reading is in the header
          headers:
            Watch-Clock: {$ref: "#/components/headers/clock"}
        default: {$ref: "#/components/responses/error"}
  /v1/watch:
    get:
      summary: Watch keys, as server-sent events
      parameters:
        - {name: match, in: query, required: true, explode: true, schema: {type: array, items: {type: string}, minItems: 1, maxItems: 16}, description: "Key patterns that do not overlap. Repeat the parameter for each, and write a comma in a key as %2C"}
        - {name: initial, in: query, allowEmptyValue: true, schema: {type: boolean}, description: Start with the current values}
        - {name: prev, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Send each change with the value that it replaces. The user needs the permission to read each pattern's history"}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: "Resume after this event or revision. The stream starts with reset if changes since then may be missing, or if the value is 0"}
        - {name: lastEventId, in: query, schema: {type: string}, description: "Like Last-Event-ID, which wins if both are present"}
      responses:
        "200":
          description: >-
            An event without a name is a change; the others are synced, lost, reset, stale, fresh and position. The stream is UTF-8 and escapes
            Unicode line breaks, so any line reader can split it. If Accept contains times=true, comments show when the node had sent everything.
            If Accept is text/event-stream, the ID is 0 until synced, and a position event replaces each lone id, which Firefox and many libraries
            do not remember. Other clients get no ID before synced. The user needs the permissions for each pattern.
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
      summary: Slow watchers, slowest first
      responses:
        "200":
          description: Slow in-process and HTTP watchers, and slow clients of the embedded NATS server
          content:
            application/json:
              schema:
                type: object
                properties:
                  watchers: {type: array, items: {type: object, properties: {filter: {type: string}, dropped: {type: integer}, pending: {type: integer}}}}
                  clients: {type: array, items: {type: object, properties: {name: {type: string}, address: {type: string}, waiting_bytes: {type: integer}}}}
        default: {$ref: "#/components/responses/error"}
  /v1/clients:
    get:
      summary: The clients of all members, busiest first
      description: Measures for two seconds, and needs no leader. A node serves four such requests at a time, and rejects others with 429.
      parameters:
        - {name: match, in: query, schema: {type: string}, example: app.color, description: "List only the watchers of this pattern, or of this key and the keys under it"}
        - {name: group, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Group more than 20 clients by program. Without match, return only the first 20 rows"}
      responses:
        "200":
          description: The clients. The list is complete only if missing is absent
          content:
            application/json:
              schema:
                type: object
                required: [clients]
                properties:
                  clients: {type: array, items: {$ref: "#/components/schemas/Client"}}
                  omitted: {type: integer, description: The number of further rows}
                  missing: {type: array, items: {type: object, properties: {node: {type: string}, reason: {type: string}}}}
                  undercounted: {type: array, items: {type: string}, description: Nodes at which the rates of short NATS connections are too low}
                  loops: {type: array, items: {$ref: "#/components/schemas/Loop"}, description: "The follow loops of those clients, furthest behind first. With group, the first 20"}
                  omitted_loops: {type: integer, description: The number of further loops}
        default: {$ref: "#/components/responses/error"}
  /v1/usage:
    get:
      summary: The largest and the busiest children of a prefix
      description: Reads this node's state, and needs no leader.
      parameters:
        - {name: match, in: query, schema: {type: string, default: ">"}, example: "app.>", description: "A prefix followed by >"}
      responses:
        "200":
          description: Up to 20 children, largest first, and the total of all
          content:
            application/json:
              schema:
                type: object
                required: [seconds, branches, total]
                properties:
                  seconds: {type: number, description: The time over which the rates are averaged}
                  branches: {type: array, items: {$ref: "#/components/schemas/Usage"}}
                  omitted: {type: integer, description: The number of further children}
                  total: {$ref: "#/components/schemas/Usage"}
                  quotas:
                    type: array
                    description: This node's quotas for the prefix and for those under it, fullest first
                    items: {type: object, properties: {prefix: {type: string}, bytes: {type: integer}, limit: {type: integer}}}
        default: {$ref: "#/components/responses/error"}
  /v1/compare:
    get:
      summary: Compare the keys, values and revisions of all members
      responses:
        "200":
          description: The result for each member, whether or not they agree
          content:
            application/json:
              schema:
                type: object
                properties:
                  revision: {type: integer}
                  members:
                    type: array
                    items:
                      type: object
                      properties:
                        id: {type: string}
                        result: {type: string, enum: [same, differs, disputed, unknown]}
                        keys: {type: integer}
                        hash: {type: string}
                        error: {type: string, description: Why the result is unknown}
        default: {$ref: "#/components/responses/error"}
  /v1/members:
    get:
      summary: Members of the cluster, as seen by this node
      parameters:
        - {name: leader, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Return the leader's view, including its last contact with each member"}
      responses:
        "200": {description: "The members, each with any problem that it has reported to the leader. If removed is true, this node was removed and cannot list them", content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/error"}
    post:
      summary: Add a node as a member, such as one that was removed
      description: Requires the Content-Type application/json.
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
      summary: Promote a non-voter to voter
      responses:
        "200": {$ref: "#/components/responses/members"}
        default: {$ref: "#/components/responses/error"}
  /v1/members/{id}/demote:
    parameters: [{$ref: "#/components/parameters/member"}]
    post:
      summary: Demote a voter to non-voter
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
      summary: Back up the whole state at one revision; without stale, only the leader accepts this
      parameters:
        - {$ref: "#/components/parameters/stale"}
        - {name: min_revision, in: query, schema: {type: integer}, description: "With stale: wait until the node has applied this revision"}
      responses:
        "200": {description: A backup, content: {application/octet-stream: {}}}
        default: {description: The reason for the failure, content: {text/plain: {}}}
    put:
      summary: Replace the whole state with a backup; only the leader accepts this
      description: >-
        The node first verifies the backup's checksum. The response is 400 if the file is corrupt, incomplete or not a backup, 413 if it exceeds
        --max-restore-bytes or a value is too large for this cluster, and 503 if the node is not the leader or another restore is running. Those
        change nothing. After 504, the node has lost leadership and the outcome is unknown, so restore again.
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
                  skipped: {type: integer, description: "Keys of the backup that had a TTL, or whose name a live key with a TTL has"}
                  backup_cluster: {type: string}
                  backup_revision: {type: integer}
        default: {description: The reason for the failure, content: {text/plain: {}}}
  /healthz:
    get:
      summary: Whether the process is running
      security: [{}]
      responses: {"200": {description: The process is running}}
  /readyz:
    get:
      summary: Whether the node can serve requests
      security: [{}]
      responses: {"200": {description: The node is ready}, "503": {description: Why the node is not ready}}
  /metrics:
    get:
      summary: Metrics for Prometheus
      responses:
        "200": {description: The metrics, content: {text/plain: {}}}
        default: {$ref: "#/components/responses/error"}
components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: A token from --http-token-file}
    password: {type: http, scheme: basic, description: "A user from --nats-config or --http-users-file, or any other user name with a token as the password"}
  parameters:
    stale: {name: stale, in: query, allowEmptyValue: true, schema: {type: boolean}, description: "Read this node's local state, even without a leader"}
    author: {name: Watch-Author, in: header, schema: {type: string, maxLength: 128}, description: "Author for the history and the write log. For an authenticated user, the user's name is recorded instead"}
    message: {name: message, in: query, schema: {type: string}, description: "Message for the history: one line of at most 256 bytes"}
    ifMatch: {name: If-Match, in: header, schema: {type: string}, example: '"5"', description: "Only if the key is at this revision, or one of several; *: only if it exists. Otherwise the response is 412"}
    ifNoneMatch: {name: If-None-Match, in: header, schema: {type: string}, example: "*", description: "Only if the key is at none of these revisions; *: only if it does not exist. Otherwise the response is 412"}
    id: {name: Idempotency-Key, in: header, schema: {type: string, maxLength: 64}, description: "Only the first request with this ID takes effect; retries get the same response"}
    window: {name: Watch-Window, in: header, schema: {type: string}, description: "Deadline of this attempt in cluster time, as ERA UNTIL FIRST_ERA FIRST, or ask from a client without a reading. Outside the window, the response is 428"}
    member: {name: id, in: path, required: true, schema: {type: string}, description: The member's node ID}
  headers:
    clock: {schema: {type: string}, description: "The cluster time as ERA MILLISECONDS"}
  responses:
    members:
      description: >-
        The members after the change, for which a node waits up to 10 s. If restart is true, the added node must be restarted.
        A change can fail with 400 (bad_member), 404 (unknown_member) or 409 (duplicate_member, last_voter, no_quorum, unreachable,
        other_cluster, small_payload or not_caught_up). After a 503, nothing has changed. Retry if its code is not_leader, no_leader or
        no_transfer, and use another node if it is removed, storage, same_id, broker, newer_version or closed.
      content: {application/json: {schema: {type: object}}}
    written:
      description: A quorum has stored the change on disk
      headers: {ETag: {schema: {type: string}}, Watch-Clock: {$ref: "#/components/headers/clock"}}
      content:
        application/json:
          schema: {type: object, required: [revision], properties: {revision: {type: integer}}}
    error:
      description: >-
        The reason, and what to do. A 4xx status rejects the request, 500 is a bug in the node (internal), and 501 means
        that the cluster's log format is too old for the request (old_member). Retry after 429 or 503. After 504, a write may have taken
        effect or may still do so, so send the same Idempotency-Key with every attempt. 507 means that the store or the prefix is full.
        After 428 (late), retry with a Watch-Window from the new reading.
      headers:
        Watch-Login: {schema: {type: string}, description: "With 401: user, if the node accepts only users"}
        Watch-Token-File: {schema: {type: string}, description: "With 401, for a client on the node's host: the path of the local token"}
        Watch-Clock: {$ref: "#/components/headers/clock"}
        Watch-Forgotten: {schema: {type: boolean}, description: "With 428: the cluster no longer knows whether an earlier attempt took effect"}
      content:
        application/json:
          schema: {type: object, required: [code, error], properties: {code: {type: string}, error: {type: string}}}
  schemas:
    Client:
      type: object
      description: "All connections at one node with the same address, user and name. In a group, * replaces what differs"
      properties:
        node: {type: string}
        via: {type: string, enum: [NATS, HTTP, in-process]}
        address: {type: string}
        user: {type: string}
        name: {type: string}
        library: {type: string}
        hosts: {type: integer, description: The number of clients in a group}
        connections: {type: integer}
        requests_per_second: {type: number}
        bytes_in_per_second: {type: number, description: From the client to the node}
        bytes_out_per_second: {type: number}
        waiting_bytes: {type: integer, description: The backlog of a NATS client}
        waiting_changes: {type: integer, description: The backlog of HTTP and in-process watchers}
        watches: {type: integer}
        patterns: {type: array, description: The four with the most watches, items: {type: object, properties: {match: {type: string}, watches: {type: integer}}}}
    Loop:
      type: object
      description: A follow loop, or the loops on one connection that have the same subject and patterns
      properties:
        node: {type: string, description: The node that it is connected to}
        via: {type: string, enum: [NATS]}
        address: {type: string}
        user: {type: string}
        name: {type: string}
        library: {type: string}
        match: {type: string, description: "Its patterns that overlap the requested one, separated by spaces"}
        loops: {type: integer, description: An estimate of the number of identical loops}
        last_request_seconds: {type: number, description: The time since its last request}
        state: {type: string, enum: [current, behind, listing, reset, unknown], description: "listing: it lacks some current values. reset: it must start over. unknown: the node could not read its changes in time"}
        lag_seconds: {type: number, description: "The age of the oldest matching change after its position; 0 unless the state is behind or listing"}
    Usage:
      type: object
      properties:
        match: {type: string, description: "A key, or a prefix followed by >"}
        keys: {type: integer}
        bytes: {type: integer, description: As the quota counts them}
        changes_per_second: {type: number}
        bytes_written_per_second: {type: number}
    Type: {enum: [string, json, bare, none], description: "The type of a value. A put without it keeps the key's, and none clears it. Responses omit it if the key has none"}
    Spelling: {type: string, example: "1,3", description: "The dots that are inside a name, counted from the key's end, and variable for a name from a .env file; or plain. A put without it keeps the key's, and none clears it"}
    Blank: {type: boolean, description: "The value is a null that its file left blank, so it overrides nothing in layers. It needs the type json and an empty value, and no put keeps it"}
    Place: {type: string, description: "Where the key stood in its file: a rank, which sorts as a number, or file for a whole file. A put without it keeps the key's own, and none clears it."}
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
        type: {$ref: "#/components/schemas/Type"}
        spelling: {$ref: "#/components/schemas/Spelling"}
        blank: {$ref: "#/components/schemas/Blank"}
        place: {$ref: "#/components/schemas/Place"}
    Version:
      type: object
      required: [op, revision, size]
      properties:
        op: {enum: [put, delete, purge, purged, ttl], description: "purged: a put whose value was purged later. ttl: the key was given a TTL, and such values are not kept"}
        revision: {type: integer}
        time: {type: string, format: date-time}
        author: {type: string}
        verified: {type: boolean, description: A node authenticated the author}
        message: {type: string}
        type: {$ref: "#/components/schemas/Type"}
        spelling: {$ref: "#/components/schemas/Spelling"}
        blank: {$ref: "#/components/schemas/Blank"}
        place: {$ref: "#/components/schemas/Place"}
        size: {type: integer, description: Size of the value in bytes}
        value: {type: string, description: "Omitted once the values exceed 64 KiB in total; read those with ?rev="}
        base64: {type: string, description: "The value, if it is not valid UTF-8"}
    Revision:
      description: What one write or batch did to the matching keys
      type: object
      required: [revision, changes]
      properties:
        revision: {type: integer}
        time: {type: string, format: date-time}
        author: {type: string}
        verified: {type: boolean, description: A node authenticated the author}
        message: {type: string}
        no_undo: {type: boolean, description: "The keys cannot be reverted to just before this revision, because a version is gone"}
        changes:
          type: array
          items:
            type: object
            required: [key, op, size]
            properties:
              key: {type: string}
              op: {enum: [put, delete, purge, purged, ttl]}
              size: {type: integer, description: Size of the value in bytes}
              type: {$ref: "#/components/schemas/Type"}
              spelling: {$ref: "#/components/schemas/Spelling"}
              blank: {$ref: "#/components/schemas/Blank"}
              place: {$ref: "#/components/schemas/Place"}
              preview: {type: string, description: "Up to 160 bytes from the start of the value, if it is text"}
    Retention:
      type: object
      required: [enabled]
      properties:
        enabled: {type: boolean}
        versions: {type: integer, maximum: 100, description: "Versions kept per key, at least 2; 0 keeps the current limit"}
        max_bytes: {type: integer, description: "Budget for all past versions; 0 keeps the current limit"}
        bytes: {type: integer, readOnly: true, description: Size of all past versions}
    Branch:
      description: A key, or the number of keys under a prefix
      type: object
      properties:
        match: {type: string, description: "Pattern of the keys under a prefix, as in app.>"}
        keys: {type: integer, description: Number of keys that match}
        key: {type: string, description: "A key, which the following fields describe"}
        revision: {type: integer}
        time: {type: string, format: date-time}
        size: {type: integer, description: Size of the value in bytes}
        preview: {type: string, description: "The start of the value, if it is text"}
    Change:
      allOf:
        - {$ref: "#/components/schemas/Key"}
        - type: object
          required: [op]
          properties:
            op: {enum: [put, delete, expire]}
            prev_revision: {type: integer}
            prev_value: {type: string, description: "With prev, the previous value if it is text. It is absent for a new key and for current values"}
            prev_base64: {type: string, format: byte, description: Replaces prev_value if that value is binary}
            prev_purged: {type: boolean, description: Replaces prev_value if that value was purged}

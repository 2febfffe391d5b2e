openapi: 3.1.0
info:
  title: Quorate
  version: 0.1.0
  license: {name: MIT OR Apache-2.0, identifier: MIT OR Apache-2.0}
  description: |
    Every node serves the same paths. docs/reference/http.md explains them, who opens what, and each header and status.

    Left out are `/internal/stream`, which is the connection between two nodes, and `/watch`, which answers 501.
    Every path also answers HEAD where it answers GET, 405 to other methods, and 408, 411 or 501 to malformed requests.

    Checked by `scripts/openapi`: schemathesis compares it with running nodes.
servers:
  - url: http://127.0.0.1:9001
tags:
  - {name: values, description: For programs that keep values here.}
  - {name: probes, description: For load balancers and people. They need no token.}
  - {name: monitoring, description: For programs that watch the cluster.}
  - {name: operators, description: For people who run the cluster.}
  - {name: records, description: 'One node alone, for tests and for people with curl.'}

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
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/ifMatch"}
      responses:
        "200": {$ref: "#/components/responses/Value"}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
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
        - {$ref: "#/components/parameters/ifNoneMatch"}
        - {$ref: "#/components/parameters/ifMatch"}
      responses:
        "200": {$ref: "#/components/responses/Value"}
        "304": {$ref: "#/components/responses/NotModified"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "404": {$ref: "#/components/responses/NoValue"}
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
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/ttl_ms"}
        - {$ref: "#/components/parameters/expires_ms"}
        - {$ref: "#/components/parameters/writeIfMatch"}
        - {$ref: "#/components/parameters/writeIfNoneMatch"}
      requestBody:
        description: The value, 0 to `max_value_bytes` of any kind. Its type comes back with it.
        required: true
        content:
          application/octet-stream: {schema: {type: string, format: binary}}
      responses:
        "204": {$ref: "#/components/responses/Written"}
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
    delete:
      operationId: deleteValue
      tags: [values]
      summary: Delete a key, whether or not it exists
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
        - {$ref: "#/components/parameters/wait"}
        - {$ref: "#/components/parameters/writeIfMatch"}
        - {$ref: "#/components/parameters/writeIfNoneMatch"}
      responses:
        "204": {$ref: "#/components/responses/Written"}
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
  /batch:
    post:
      operationId: batch
      tags: [values]
      summary: Many requests in one, each for itself
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/r"}
        - {$ref: "#/components/parameters/w"}
        - {$ref: "#/components/parameters/sloppy"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/timeout_ms"}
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
          description: What came of each item, in their order.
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
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "415": {$ref: "#/components/responses/Encoded"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /keys:
    get:
      operationId: listKeys
      tags: [values]
      summary: The keys that begin with a prefix
      security: [{clientToken: []}]
      parameters:
        - {name: prefix, in: query, description: What the keys begin with., schema: {type: string, maxLength: 1024}}
        - {name: after, in: query, description: Keys up to this one are left out., schema: {type: string, maxLength: 1024}}
        - {name: limit, in: query, description: The most keys of the page., schema: {type: integer, minimum: 1, maximum: 1000}}
        - {name: strict, in: query, description: Whether an incomplete list is refused., schema: {$ref: "#/components/schemas/Flag"}}
        - {$ref: "#/components/parameters/timeout_ms"}
      responses:
        "200":
          description: The keys in the order of their bytes.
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
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
        "503": {$ref: "#/components/responses/Busy"}
  /cluster:
    get:
      operationId: getCluster
      tags: [values]
      summary: The nodes and their states
      security: [{clientToken: []}]
      parameters:
        - {$ref: "#/components/parameters/queryKey"}
        - {name: ring, in: query, description: Whether to list the arcs of the ring., schema: {$ref: "#/components/schemas/Flag"}}
      responses:
        "200":
          description: The nodes; with `key` where it belongs, with `ring` who owns which arcs.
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
      summary: What this is and where to look
      security: []
      responses:
        "200":
          description: In the form that `Accept` asks for.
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
      summary: The same as `/ready`, for proxies that ask so
      security: []
      responses:
        "200":
          description: Requests should be sent here.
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
      summary: The page for browsers
      security: []
      responses:
        "200":
          description: The page.
          content:
            text/html: {schema: {type: string}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "431": {$ref: "#/components/responses/HeadTooLong"}
  /health:
    get:
      operationId: getHealth
      tags: [probes]
      summary: Whether the process serves requests
      security: []
      responses:
        "200":
          description: It does.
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
      summary: Whether requests should be sent to this node
      security: []
      responses:
        "200":
          description: They should.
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
      summary: Counters for Prometheus
      responses:
        "200":
          description: In the form that `Accept` prefers.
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
      summary: The node and its peers
      responses:
        "200":
          description: Its state.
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
      summary: The cluster in numbers
      responses:
        "200":
          description: Nodes, and the requests of the last minutes.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "414": {$ref: "#/components/responses/TooLong"}
        "421": {$ref: "#/components/responses/OtherHost"}
        "431": {$ref: "#/components/responses/HeadTooLong"}

  /admin/convergence:
    get:
      operationId: getConvergence
      tags: [operators]
      summary: Which ranges are equal on which peers
      responses:
        "200":
          description: How this node and its peers were last found to differ.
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
      summary: Compare the records of this node with those of all replicas now
      responses:
        "200":
          description: With how many nodes.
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
          description: Where it is, and its size.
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
        - {name: dir, in: query, required: true, description: Its name below `backups` in the data folder., schema: {type: string, pattern: "^[A-Za-z0-9_-][A-Za-z0-9._-]{0,63}$"}}
      responses:
        "200":
          description: Where it is, and its size.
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
      summary: Say that another node will never come back
      parameters:
        - {name: node, in: query, required: true, description: The id of that node., schema: {$ref: "#/components/schemas/NodeId"}}
      responses:
        "200":
          description: It is noted.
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
      summary: Say that versions have reached a time, and have the cluster continue from there
      parameters:
        - {name: unix_ms, in: query, required: true, description: Milliseconds since the Unix epoch., schema: {type: integer, minimum: 0, maximum: 140737488355327}}
      responses:
        "200":
          description: The node continues from this time.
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
      summary: Finish an upgrade, so that the cluster uses all that this version can
      responses:
        "200":
          description: All nodes have reached this level.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: A node is down, or runs an earlier version.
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
      summary: The nodes of the cluster, and how a change of them is going
      responses:
        "200":
          description: What is known.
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
        - {name: add, in: query, description: Ids of new nodes with commas between., schema: {type: string}}
        - {name: remove, in: query, description: Ids of nodes that leave., schema: {type: string}}
        - {name: lost, in: query, description: Ids of nodes that leave and whose data is lost., schema: {type: string}}
        - {name: weight, in: query, description: "New weights, like `n1=2,n4=1`.", schema: {type: string}}
        - {name: zone, in: query, description: "New zones, like `n1=a,n4=b`.", schema: {type: string}}
        - {name: n, in: query, description: How many nodes own each key., schema: {type: integer, minimum: 1}}
        - {name: r, in: query, description: How many of them a read needs., schema: {type: integer, minimum: 1}}
        - {name: w, in: query, description: How many of them a write needs., schema: {type: integer, minimum: 1}}
        - {name: force, in: query, description: Whether a majority of the nodes or of the owners of some keys is lost for ever., schema: {$ref: "#/components/schemas/Flag"}}
        - {name: plan, in: query, description: Whether only to say what would move., schema: {$ref: "#/components/schemas/Flag"}}
      responses:
        "200":
          description: What moves.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Page"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/Unauthorized"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "409":
          description: The change cannot be, and nothing was begun.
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
        - {name: epoch, in: query, required: true, description: The present epoch., schema: {type: integer, minimum: 0}}
      responses:
        "200":
          description: The nodes decide on it now.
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
  /debug/hints:
    get:
      operationId: getHints
      tags: [operators]
      summary: Hints held, for whom, and why they are not delivered
      responses:
        "200":
          description: What is known.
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
      summary: What anti-entropy did
      responses:
        "200":
          description: What is known.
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
      summary: Log, snapshots, damage
      responses:
        "200":
          description: What is known.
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
      summary: State, round trips and queues of each peer
      responses:
        "200":
          description: What is known.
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
      summary: Shares of the nodes
      parameters:
        - {$ref: "#/components/parameters/queryKey"}
      responses:
        "200":
          description: The shares; with `key` its nodes in order, owners first.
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
      summary: Store a record on this node alone
      security: [{clusterSecret: []}]
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/PutRecord"}}
      responses:
        "200":
          description: Whether it was newer than what the node had.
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
      summary: Read what this node alone holds of a key
      security: [{clusterSecret: []}]
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/GetRecord"}}
      responses:
        "200":
          description: The record, tombstones included.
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
      summary: List the keys of this node alone
      security: [{clusterSecret: []}]
      requestBody:
        required: false
        content:
          application/json: {schema: {$ref: "#/components/schemas/ListKeys"}}
      responses:
        "200":
          description: One page, in the order of tokens.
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

# What operators and monitors show; other paths name their own.
security:
  - operatorToken: []

components:
  securitySchemes:
    clientToken: {type: http, scheme: bearer, description: 'One of `client_tokens`, with `client_auth: "token"`.'}
    operatorToken: {type: http, scheme: bearer, description: 'One of `operator_tokens`, one of `monitoring_tokens` for monitoring, or the cluster secret.'}
    clusterSecret: {type: http, scheme: bearer, description: The cluster secret.}

  parameters:
    key:
      name: key
      in: path
      required: true
      description: 1 to 1,024 bytes of any kind, percent-encoded. Slashes may stand as they are.
      schema: {type: string, minLength: 1, maxLength: 1024}
    queryKey: {name: key, in: query, description: A key., schema: {type: string, minLength: 1, maxLength: 1024}}
    r: {name: r, in: query, description: Replicas that must answer., schema: {$ref: "#/components/schemas/Replicas"}}
    w: {name: w, in: query, description: Replicas that must acknowledge., schema: {$ref: "#/components/schemas/Replicas"}}
    sloppy: {name: sloppy, in: query, description: Whether other nodes may stand in for replicas that are down., schema: {$ref: "#/components/schemas/Flag"}}
    consistency: {name: consistency, in: query, description: What the call may rely on., schema: {enum: [eventual, quorum, atomic]}}
    timeout_ms: {name: timeout_ms, in: query, description: The deadline., schema: {type: integer, minimum: 1, maximum: 60000}}
    wait: {name: wait, in: query, description: Answer when all owners of the key hold the write., schema: {enum: [owners]}}
    wait_ms: {name: wait_ms, in: query, description: 'Answer when the value has another version than in `If-None-Match`, or at the latest after so many milliseconds.', schema: {type: integer, minimum: 1, maximum: 60000}}
    expires_ms: {name: expires_ms, in: query, description: "Instead of `ttl_ms`: when the value expires, in milliseconds since the Unix epoch; up to ten years ahead. A time in seconds is rejected.", schema: {type: integer, minimum: 100000000000}}
    ttl_ms: {name: ttl_ms, in: query, description: The value expires after so many milliseconds., schema: {type: integer, minimum: 1, maximum: 315360000000}}
    ifNoneMatch: {name: If-None-Match, in: header, description: '304 if the value has one of these ETags, which may be weak or unquoted.', schema: {type: string}}
    ifMatch: {name: If-Match, in: header, description: '412 if the value has none of these ETags. Quotes are optional; 400 if all are weak.', schema: {type: string}}
    writeIfMatch: {name: If-Match, in: header, description: 'Write only if the value has one of these ETags, or with `*` if there is one. Quotes are optional; 400 if all are weak.', schema: {type: string}}
    writeIfNoneMatch: {name: If-None-Match, in: header, description: 'Write only if there is no value.', schema: {enum: ["*"]}}

  headers:
    Version: {description: The version of the value., schema: {type: string, pattern: "^[0-9a-f]{16}-[A-Za-z0-9._-]{1,32}\\.[0-9a-f]+$"}}
    Expires: {description: 'When the value expires, in milliseconds since the Unix epoch, if it does.', schema: {type: integer}}
    Receipt: {description: 'What the quorum did: `w=2/3 acks=n1,n3 hinted=n2@n1 quorum=strict`.', schema: {type: string}}

  responses:
    Value:
      description: The value.
      headers:
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
        Quorate-Expires: {$ref: "#/components/headers/Expires"}
      content: {"*/*": {schema: {type: string, format: binary}}}
    NotModified:
      description: The value has one of the versions in `If-None-Match`.
      headers:
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
    Written:
      description: It has happened.
      headers:
        Quorate-Expires: {$ref: "#/components/headers/Expires"}
        ETag: {description: 'The version, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
        Quorate-Receipt: {$ref: "#/components/headers/Receipt"}
    BadRequest:
      description: A key, parameter, header or body makes no sense; `parameter` names it.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Unauthorized:
      description: No token, or an unknown one.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Forbidden:
      description: The token does not open this, or a page of another host asks.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    NoValue:
      description: Enough replicas know of no value.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Exists:
      description: There is a backup of this name.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    OtherVersion:
      description: The value has none of the versions in `If-Match`.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    ConditionFailed:
      description: The condition does not hold, and the write has not taken effect, although non-atomic reads may have seen its value. `current` is the version that is there, or null.
      headers:
        ETag: {description: 'The version that is there, with quotes.', schema: {type: string}}
        Quorate-Version: {$ref: "#/components/headers/Version"}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLarge:
      description: The body is larger than `limit_bytes`.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLong:
      description: Path and query have more than 4 KiB, for `/keys` 8 KiB.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    HeadTooLong:
      description: The head of the request has more than 64 lines or 16 KiB.
    Encoded:
      description: An encoded value, or a form that a browser sent.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    OtherHost:
      description: '`Host` names another node, or the node does not own the key of the record.'
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    NotReady:
      description: They should not; `detail` says why.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    Busy:
      description: The node has too much to do, or is not ready.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooFewReplicas:
      description: Too few replicas, or too much to do. Of a write, `outcome` says whether it may have happened.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
    TooLate:
      description: The time was over. Of a write, `outcome` says whether it may have happened.
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}

  schemas:
    NodeId: {type: string, pattern: "^[A-Za-z0-9._-]{1,32}$"}
    Flag: {enum: ["true", "yes", "on", "1", "false", "no", "off", "0"]}
    Replicas:
      description: A number up to `n`, or a word.
      oneOf: [{type: integer, minimum: 1, maximum: 1024}, {enum: [one, quorum, all]}]
    Problem:
      description: RFC 9457.
      type: object
      required: [type, title, status, detail]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        detail: {type: string}
        parameter: {type: string}
        limit_bytes: {type: integer}
        needed: {type: integer}
        acked: {type: integer}
        outcome: {enum: [rejected, indeterminate, acknowledged]}
        current: {type: [string, "null"]}
        version: {type: [string, "null"]}
        lacking: {type: array, items: {$ref: "#/components/schemas/NodeId"}}
        reason: {type: string, description: "`not_a_member` from a node that is not in the cluster."}
        members: {type: array, items: {type: string}, description: Addresses of nodes to ask instead of one that is not in the cluster.}
    Item:
      description: Needs `key` or `key_base64`. A put needs `value`, and only a put has `ttl_ms` or `expires_ms`, and `content_type`; only writes have conditions, as in the headers.
      type: object
      required: [op]
      additionalProperties: false
      properties:
        op: {enum: [get, put, delete]}
        key: {type: string, minLength: 1, maxLength: 1024}
        key_base64: {type: string, contentEncoding: base64}
        value: {type: string, contentEncoding: base64}
        if_match: {type: string}
        if_none_match: {enum: ["*"]}
        expires_ms: {type: integer, minimum: 100000000000}
        ttl_ms: {type: integer, minimum: 1, maximum: 315360000000}
        content_type: {type: string, maxLength: 255}
    Result:
      description: The status of the single request; of a failure also what its problem document has.
      type: object
      required: [status]
      properties:
        status: {type: integer}
        version: {type: [string, "null"]}
        value: {type: string, contentEncoding: base64}
        expires_ms: {type: integer}
        content_type: {type: string}
    Page: {type: object, description: For people and dashboards; fields may be added.}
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
              zone: {type: [string, "null"]}
              weight: {type: [number, "null"], description: "`null` for nodes that own no keys yet."}
        n: {type: integer}
        r: {type: integer}
        w: {type: integer}
        vnodes: {type: integer}
        fingerprint: {type: string, description: Equal rings have the same.}
        epoch: {type: integer, description: Grows whenever the nodes change.}
        changing: {type: boolean}
    Status:
      type: object
      required: [node, keys, peers]
      properties:
        node: {$ref: "#/components/schemas/NodeId"}
        keys: {type: integer}
        required_auth:
          description: Whether the node requires credentials from clients, and from operators and monitoring.
          type: object
          properties: {clients: {type: boolean}, operators: {type: boolean}}
        peers: {type: object}
    Copy:
      type: object
      required: [path, bytes]
      properties: {path: {type: string}, bytes: {type: integer}}
    Record:
      description: Needs `key` or `key_base64`, and `version` or `ts` with `writer_id`.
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
      properties: {ok: {const: true}, stored: {type: boolean}, superseded_by: {type: string}, below: {type: string}}
    GetRecord:
      type: object
      additionalProperties: false
      description: One of the two names the key.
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
        next: {type: string}
        next_base64: {type: string}

# A three-node cluster on one machine. Run these commands in this directory:
#
#   echo "QUORATE_CLUSTER_SECRET=$(openssl rand -hex 32)" > .env
#   docker compose up --build --wait
#   curl -X PUT --data-binary meow http://127.0.0.1:9001/kv/cat
#   curl http://127.0.0.1:9002/kv/cat
#   redis-cli -p 6381 get cat
#
# `docker compose kill n3` simulates a crash, and `docker compose up --wait` restarts the node.
# Before you stop or recreate a node, check that it can be spared: `docker compose exec n1 /quorate ok-to-stop n3`.
# To add a node, define a service with `--join-as n4:9001` and run `quorate layout change --add n4`. See
# docs/operations/membership.md.
#
# Clients need no token (`"client_auth": "none"` in nodes.json), so the ports are published only on 127.0.0.1.
#
# To keep the secret in a file instead, see "Secrets in Compose" in docs/deploy.md. The file must belong to user 65532.
#
# `scripts/check/deploy` validates this file with `docker compose config`.

name: quorate

x-node: &node
  image: quorate
  # Only n1 builds the image, because concurrent builds of one name conflict. It is in no registry.
  pull_policy: never
  environment:
    QUORATE_CLUSTER_SECRET: ${QUORATE_CLUSTER_SECRET:?see the first lines of compose.yaml}
  configs: [{source: nodes, target: /etc/quorate/nodes.json}]
  healthcheck: {test: [CMD, /quorate, probe, ready], interval: 2s, start_period: 60s}
  restart: unless-stopped
  # Allows time to finish open requests and write a snapshot.
  stop_grace_period: 90s
  read_only: true
  # For the scratch files of `docker compose exec n1 /quorate import --overwrite`.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536}

services:
  n1:
    <<: *node
    build: {context: .., dockerfile: deploy/Containerfile}
    command: [serve, --id=n1, --config=/etc/quorate/nodes.json, --data-dir=/data/n1]
    ports: ["127.0.0.1:9001:9001", "127.0.0.1:6379:6379"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: [serve, --id=n2, --config=/etc/quorate/nodes.json, --data-dir=/data/n2]
    ports: ["127.0.0.1:9002:9001", "127.0.0.1:6380:6379"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: [serve, --id=n3, --config=/etc/quorate/nodes.json, --data-dir=/data/n3]
    ports: ["127.0.0.1:9003:9001", "127.0.0.1:6381:6379"]
    volumes: ["n3:/data"]

# This must be a file, because Compose cannot add inline `content` to a read-only container.
configs: {nodes: {file: nodes.json}}
volumes: {n1: {}, n2: {}, n3: {}}

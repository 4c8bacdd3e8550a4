# A 3-node cluster on one machine, secured as in production: TLS and tokens for clients, and a
# shared secret between nodes.
#
# Once, before the first start:
#
#   for node in node1 node2 node3; do docker compose --file cluster/deploy/compose.yaml run --rm $node init; done
#
# Then:
#
#   docker compose --file cluster/deploy/compose.yaml up --build --wait
#   docker compose --file cluster/deploy/compose.yaml exec node1 highwater sequence create photos
#
# To use the image of `scripts/package --image`, tag it as `highwater` and omit --build. If a node
# has lost its volume, stop it, use `run --rm NODE reset`, and start it again.

name: highwater

x-container: &container
  image: highwater
  # The `keys` service builds the image. Never pull an image of the same name from a registry.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    keys:
      condition: service_completed_successfully
  # Unlike on-failure, this also starts the nodes after a reboot.
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    HIGHWATER_CLUSTER: /etc/highwater/cluster.toml
    HIGHWATER_DATA_DIR: /data
    HIGHWATER_LISTEN: 0.0.0.0:7101
    HIGHWATER_PEER_LISTEN: 0.0.0.0:7201
    HIGHWATER_TLS_CERT: /keys/nodes.crt
    HIGHWATER_TLS_KEY: /keys/nodes.key
    HIGHWATER_CLUSTER_SECRET_FILE: /keys/cluster.secret
    HIGHWATER_ADMIN_TOKEN_FILE: /keys/admin.token
    # Used by CLI commands run inside the container.
    HIGHWATER_URL: https://localhost:7101
    HIGHWATER_CA_CERT: /keys/ca.crt
    HIGHWATER_TOKEN_FILE: /keys/admin.token
  healthcheck:
    test: ["CMD", "highwater", "wait", "--ready", "--timeout", "2s"]
    interval: 5s
    start_period: 60s

services:
  # Generates the certificates, admin token and cluster secret on first start. On separate machines,
  # give each node its own certificate.
  keys:
    <<: *container
    # Only this service builds, because concurrent builds of one tag conflict. The nodes depend on
    # it, so the image exists before they start.
    build:
      context: ../..
      dockerfile: cluster/deploy/Containerfile
    entrypoint: ["/bin/sh", "-euc"]
    command:
      - |
        umask 077
        cd /keys
        test -e ca.crt || highwater cert ca
        test -e nodes.crt || highwater cert node node1 node2 node3 localhost 127.0.0.1 --name nodes
        test -e admin.token || highwater token generate --out admin.token
        test -e cluster.secret || head -c 32 /dev/urandom | base64 > cluster.secret
    volumes: ["keys:/keys"]

  node1:
    <<: *node
    command: ["serve", "--node", "1"]
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["./compose.toml:/etc/highwater/cluster.toml:ro", "keys:/keys:ro", "data1:/data"]

  node2:
    <<: *node
    command: ["serve", "--node", "2"]
    ports: ["127.0.0.1:7102:7101"]
    volumes: ["./compose.toml:/etc/highwater/cluster.toml:ro", "keys:/keys:ro", "data2:/data"]

  node3:
    <<: *node
    command: ["serve", "--node", "3"]
    ports: ["127.0.0.1:7103:7101"]
    volumes: ["./compose.toml:/etc/highwater/cluster.toml:ro", "keys:/keys:ro", "data3:/data"]

volumes:
  keys:
  data1:
  data2:
  data3:

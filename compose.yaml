# Three nodes, a writer and two subscribers on one host. `docker compose up` builds
# the image and starts them; `docker compose down --volumes` removes them and their
# data. "Run the demo cluster" in docs/guide/install.md suggests things to try.
#
# Clients need no credentials and Raft is not encrypted here (WATCHCAST_INSECURE),
# so ports are published only on the loopback interface. If a port is in use, set
# N1_NATS, N1_HTTP and so on.
#
# Works with the Compose plugin and docker-compose 1.29. Do not add a version field:
# docker-compose would then reject the conditions in depends_on.

x-container: &container
  image: watchcast
  pull_policy: never # the image is built here; a registry may have another one with this name
  restart: unless-stopped

x-node: &node
  <<: *container
  # A node that shuts down takes up to 10 s to transfer leadership and publish all
  # committed changes. Killing it sooner is safe.
  stop_grace_period: 15s
  healthcheck:
    test: ["CMD", "/node", "health"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 10s

x-environment: &environment
  WATCHCAST_DATA: /data
  WATCHCAST_NATS: 0.0.0.0:4222
  WATCHCAST_HTTP: 0.0.0.0:8080
  WATCHCAST_HTTP_HOSTS: localhost # and names without a dot; keeps out web sites that point their names here
  WATCHCAST_RAFT: 0.0.0.0:7000
  WATCHCAST_ROUTES: 0.0.0.0:6222
  WATCHCAST_PEERS: n1=n1:7000,n2=n2:7000,n3=n3:7000
  WATCHCAST_JOIN_ROUTES: n1:6222,n2:6222,n3:6222
  WATCHCAST_CLUSTER_SECRET: only-for-the-demo
  WATCHCAST_INSECURE: "true"

# A client may connect to any node. If that node fails, it connects to another one.
x-client: &client
  <<: *container
  environment:
    WATCHCAST_SERVER: nats://n1:4222,nats://n2:4222,nats://n3:4222
  depends_on:
    n1: {condition: service_healthy}
    n2: {condition: service_healthy}
    n3: {condition: service_healthy}

services:
  n1:
    <<: *node
    build: # for all services: parallel builds of one tag can conflict
      context: .
      args: {GO_IMAGE: "${GO_IMAGE:-golang:1.26}"}
    environment: {<<: *environment, WATCHCAST_ID: n1}
    volumes: ["n1:/data"]
    ports: ["127.0.0.1:${N1_NATS:-4222}:4222", "127.0.0.1:${N1_HTTP:-8080}:8080"]
  n2:
    <<: *node
    environment: {<<: *environment, WATCHCAST_ID: n2}
    volumes: ["n2:/data"]
    ports: ["127.0.0.1:${N2_NATS:-4223}:4222", "127.0.0.1:${N2_HTTP:-8081}:8080"]
  n3:
    <<: *node
    environment: {<<: *environment, WATCHCAST_ID: n3}
    volumes: ["n3:/data"]
    ports: ["127.0.0.1:${N3_NATS:-4224}:4222", "127.0.0.1:${N3_HTTP:-8082}:8080"]
  writer:
    <<: *client
    command: ["demo"]
  subscriber-1:
    <<: *client
    entrypoint: ["/subscriber", "--state", "demo.>", "mykey"]
  subscriber-2:
    <<: *client
    entrypoint: ["/subscriber", "--json", "demo.count", "mykey"]

volumes:
  n1:
  n2:
  n3:

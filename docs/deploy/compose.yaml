# Three nodes on one machine, with TLS and a generated password. See ../operate/install.md.
#   docker compose -f docs/deploy/compose.yaml up --wait

name: raftkv

x-container: &container
  image: raftkv:0.3.0
  # The service "setup" builds the image, unless it exists. A new image makes `up` recreate all nodes
  # at once, so only `docker compose build` builds it again.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  RAFTKV_GRPC_PEERS: A=raftkv-a:9001,B=raftkv-b:9001,C=raftkv-c:9001
  RAFTKV_AUTO_JOIN: "true"
  RAFTKV_ROUTING: forward
  RAFTKV_REQUIREPASS_FILE: /etc/raftkv/password
  RAFTKV_TLS_CA_CERT_FILE: /etc/raftkv/ca.pem
  # For `raftkv cluster` and `raftkv backup` inside a container.
  RAFTKV_ENDPOINT: https://localhost:8001
  RAFTKV_PASSWORD_FILE: /etc/raftkv/password

x-node: &node
  <<: *container
  depends_on:
    setup:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 30s
  # A node derives maxmemory and its buffer sizes from this limit.
  mem_limit: 1g
  ulimits:
    nofile: 65536
  networks:
    default:
      aliases: [raftkv]
  healthcheck:
    test: [CMD, curl, -fsS, --cacert, /etc/raftkv/ca.pem, "https://localhost:8001/readyz"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 5m

services:
  # Creates the CA and the password once, and renews the certificates at each start.
  # The CA's key stays in a volume that no node mounts.
  setup:
    <<: *container
    build:
      context: ../..
      dockerfile: docs/deploy/Dockerfile
    network_mode: none
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        raftkv certs --renew --out ca A=raftkv-a,raftkv B=raftkv-b,raftkv C=raftkv-c,raftkv
        cp ca/*.pem ca/A.key ca/B.key ca/C.key /etc/raftkv
        cd /etc/raftkv
        test -s password || od -An -N24 -tx1 -w24 /dev/urandom | tr -d ' ' >password
    volumes:
      - ca:/var/lib/raftkv
      - secrets:/etc/raftkv

  raftkv-a:
    <<: *node
    environment:
      <<: *environment
      RAFTKV_NODE_ID: A
      RAFTKV_TLS_CERT_FILE: /etc/raftkv/A.pem
      RAFTKV_TLS_KEY_FILE: /etc/raftkv/A.key
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:8001:8001"]
    volumes:
      - data-a:/var/lib/raftkv
      - secrets:/etc/raftkv:ro
      - tmp:/tmp

  raftkv-b:
    <<: *node
    environment:
      <<: *environment
      RAFTKV_NODE_ID: B
      RAFTKV_TLS_CERT_FILE: /etc/raftkv/B.pem
      RAFTKV_TLS_KEY_FILE: /etc/raftkv/B.key
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:8002:8001"]
    volumes:
      - data-b:/var/lib/raftkv
      - secrets:/etc/raftkv:ro
      - tmp:/tmp

  raftkv-c:
    <<: *node
    environment:
      <<: *environment
      RAFTKV_NODE_ID: C
      RAFTKV_TLS_CERT_FILE: /etc/raftkv/C.pem
      RAFTKV_TLS_KEY_FILE: /etc/raftkv/C.key
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:8003:8001"]
    volumes:
      - data-c:/var/lib/raftkv
      - secrets:/etc/raftkv:ro
      - tmp:/tmp

volumes:
  ca:
  secrets:
  # For `raftkv import` inside a container. A tmpfs would count toward the node's memory limit.
  tmp:
  data-a:
  data-b:
  data-c:

# Three nodes on one machine. docs/guide/install.md says how to build the image.
#   docker compose -f packaging/compose.yaml up -d
# Containers in this network connect to walser-1:9092, and programs on this machine to localhost:19091. The console is at
# http://localhost:9644. Nothing asks for a login, so the ports are published on loopback only.
name: walser

x-settings: &settings
  WALSER_CLUSTER_JOIN: walser-1:9092,walser-2:9092,walser-3:9092
  WALSER_LISTENERS: INSIDE://0.0.0.0:9092,OUTSIDE://0.0.0.0:19092
  WALSER_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
  WALSER_INTER_BROKER_LISTENER_NAME: INSIDE
  WALSER_HTTP_LISTENERS: 0.0.0.0:9644

x-node: &node
  image: walser
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test: ["CMD", "/walser", "cluster", "status"]
    interval: 10s
    timeout: 10s
    start_period: 30s

services:
  walser-1:
    <<: *node
    ports: ["127.0.0.1:19091:19092", "127.0.0.1:9644:9644"]
    volumes: ["walser-1:/var/lib/walser"]
    environment:
      <<: *settings
      WALSER_NODE_ID: "1"
      WALSER_ADVERTISED_LISTENERS: INSIDE://walser-1:9092,OUTSIDE://localhost:19091

  walser-2:
    <<: *node
    ports: ["127.0.0.1:19092:19092", "127.0.0.1:9645:9644"]
    volumes: ["walser-2:/var/lib/walser"]
    environment:
      <<: *settings
      WALSER_NODE_ID: "2"
      WALSER_ADVERTISED_LISTENERS: INSIDE://walser-2:9092,OUTSIDE://localhost:19092

  walser-3:
    <<: *node
    ports: ["127.0.0.1:19093:19092", "127.0.0.1:9646:9644"]
    volumes: ["walser-3:/var/lib/walser"]
    environment:
      <<: *settings
      WALSER_NODE_ID: "3"
      WALSER_ADVERTISED_LISTENERS: INSIDE://walser-3:9092,OUTSIDE://localhost:19093

volumes:
  walser-1:
  walser-2:
  walser-3:

# Three members on one machine, for development and for trying failover. To start and use them:
#
#     echo AUTO_COMPACTION_THRESHOLD=80 >> contrib/.env   # deletes the oldest history before the database is full
#     export COMPOSE_FILE=contrib/compose-cluster.yaml
#     docker compose up --detach
#     docker compose exec kv1 tkv certs adopt     # when they are healthy; removing a member then revokes its certificates
#     docker compose exec kv1 tkv put greeting hello
#
# Invite each client with `docker compose exec kv1 tkv user invite shop`. Another service of this file runs the printed
# command as it is, and can wait with `depends_on: {kv1: {condition: service_healthy}}`. On the host, use the ports:
#
#     tkv login TOKEN --no-auto-sync --endpoints=https://localhost:2379,https://localhost:22379,https://localhost:32379
#
# A member that has lost its volume waits until you remove it and invite it again:
#
#     docker compose exec kv1 tkv member remove kv3 &&
#     docker compose exec -T kv1 tkv member invite kv3 | docker compose exec -T kv3 sh -c 'cat > /tmp/invitation'
name: twistedkv-cluster

x-container: &container
  image: twistedkv
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  tmpfs: [/tmp]

x-member: &member
  <<: *container
  pull_policy: never  # the service ca builds the image
  depends_on:
    ca: {condition: service_completed_successfully}
  command:  # as in the Helm chart: waits until the member may start, and then becomes twistedkv with the options after --
    - python
    - -Pm
    - twistedkv.pod
    - --release=twistedkv-cluster
    - --members=kv1=https://kv1:2380,kv2=https://kv2:2380,kv3=https://kv3:2380
    - --ca=/var/lib/twistedkv-ca/ca
    - --invitation=/tmp/invitation
    - --
    - --listen-metrics-urls=http://0.0.0.0:2381
    - --auto-compaction-threshold=${AUTO_COMPACTION_THRESHOLD:-0}  # from .env, so that no upgrade deletes history
  healthcheck:
    test: [CMD, python, -Pm, twistedkv.pod.health]
    interval: 10s
    timeout: 15s
    start_period: 10m
  restart: unless-stopped  # with on-failure, Docker would not start it after a reboot
  stop_grace_period: 30s

services:
  ca:  # creates the first certificate authority, and exits
    <<: *container
    build:
      context: ..
      dockerfile: contrib/Dockerfile
    command: [tkv, certs, create, ca]
    healthcheck: {disable: true}
    volumes: ["ca:/var/lib/twistedkv"]
  kv1:
    <<: *member
    environment: {TWISTEDKV_NAME: kv1, TWISTEDKV_ADDRESS: kv1}
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["kv1:/var/lib/twistedkv", "ca:/var/lib/twistedkv-ca:ro"]
  kv2:
    <<: *member
    environment: {TWISTEDKV_NAME: kv2, TWISTEDKV_ADDRESS: kv2}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["kv2:/var/lib/twistedkv", "ca:/var/lib/twistedkv-ca:ro"]
  kv3:
    <<: *member
    environment: {TWISTEDKV_NAME: kv3, TWISTEDKV_ADDRESS: kv3}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["kv3:/var/lib/twistedkv", "ca:/var/lib/twistedkv-ca:ro"]

volumes:
  ca:
  kv1:
  kv2:
  kv3:

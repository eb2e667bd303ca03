# One member; compose-cluster.yaml has three. To start and use it:
#
#     echo AUTO_COMPACTION_THRESHOLD=80 >> contrib/.env   # deletes the oldest history before the database is full
#     docker compose --file contrib/compose.yaml up --wait
#     docker compose --file contrib/compose.yaml exec twistedkv tkv put greeting hello
#
# Invite each client, and run the printed `tkv login` command where the client runs:
#
#     docker compose --file contrib/compose.yaml exec twistedkv tkv user invite shop
#
# In another service of this file, add --endpoints=https://twistedkv:2379 to the login. Such a service can wait for the
# image's health check with `depends_on: {twistedkv: {condition: service_healthy}}`. For clients on other machines,
# replace localhost below with this machine's name, and remove 127.0.0.1 from the port.
services:
  twistedkv:
    image: twistedkv
    build:
      context: ..
      dockerfile: contrib/Dockerfile
    command:
      - --data-dir=/var/lib/twistedkv
      - --listen-client-urls=https://0.0.0.0:2379
      - --advertise-client-urls=https://localhost:2379
      - --extra-cert-hosts=twistedkv
      - --auto-compaction-threshold=${AUTO_COMPACTION_THRESHOLD:-0}  # from .env, so that no upgrade deletes history
    ports:
      - "127.0.0.1:2379:2379"
    volumes:
      - data:/var/lib/twistedkv
    restart: unless-stopped  # with on-failure, Docker would not start it after a reboot
    stop_grace_period: 30s
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    read_only: true
    tmpfs: [/tmp]

volumes:
  data:

# One member. To start and use it:
#
#     docker compose --file contrib/compose.yaml up --detach
#     docker compose --file contrib/compose.yaml exec twistedkv tkv put greeting hello
#
# Clients on other machines need the certificates in /var/lib/twistedkv/pki: ca.crt, client.crt and client.key.
# For them, also replace localhost below with this machine's name.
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
    ports:
      - "2379:2379"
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

# Three agents and an application on one machine. Run `docker compose up` in this directory; docs/deploy.md explains the rest.
name: quorate

x-container: &container
  read_only: true
  security_opt: [no-new-privileges]

# All agents have the same command. They create the cluster together, and one that loses its volume joins it again.
x-agent: &agent
  <<: *container
  image: quorate
  pull_policy: never
  command: [agent, --data=/var/lib/quorate, --token-file=/join/token, --join=quorate, --expect=3, "--api=0.0.0.0:7381"]
  depends_on:
    setup:
      condition: service_completed_successfully
  networks:
    default:
      # This name resolves to all running agents.
      aliases: [quorate]
  restart: unless-stopped
  stop_grace_period: 15s
  cap_drop: [ALL]
  # Commands in the container find the agent through a file here.
  tmpfs: [/tmp]

services:
  # Generates the cluster token on the first start, and exits.
  setup:
    <<: *container
    image: quorate
    pull_policy: never
    build:
      context: ../..
      dockerfile: examples/Dockerfile
    entrypoint:
      - sh
      - -ec
      - |
        chmod 700 /join
        [ -s /join/token ] || quorate token generate > /join/token
        chown 7373:7373 /join /join/token /app
        sync /join/token
    # New volumes belong to root.
    user: "0:0"
    healthcheck:
      disable: true
    volumes: ["join:/join", "app:/app"]

  n1:
    <<: *agent
    hostname: n1
    # This container also writes the application's token, once the cluster exists.
    entrypoint: [sh, -c, '[ -s /app/token ] || sh /app-token.sh & exec quorate "$$@"', sh]
    volumes: ["n1:/var/lib/quorate", "join:/join:ro", "app:/app", "./app-token.sh:/app-token.sh:ro,z"]
  n2:
    <<: *agent
    hostname: n2
    volumes: ["n2:/var/lib/quorate", "join:/join:ro"]
  n3:
    <<: *agent
    hostname: n3
    volumes: ["n3:/var/lib/quorate", "join:/join:ro"]

  app:
    <<: *container
    image: python:3.13-slim
    command: [python3, /app.py]
    environment:
      APP_URL: https://quorate:7381
      APP_CA_FILE: /app/ca.pem
      APP_TOKEN_FILE: /app/token
    depends_on: [n1, n2, n3]
    restart: unless-stopped
    user: "65534:65534"
    cap_drop: [ALL]
    volumes:
      - ./app.py:/app.py:ro,z
      - app:/app:ro

volumes:
  # Each agent's private key and log.
  n1: {}
  n2: {}
  n3: {}
  # The cluster token. It admits agents, which have the role admin, so the application must not mount it.
  join: {}
  # The application's API token, and the certificate of the cluster's authority.
  app: {}

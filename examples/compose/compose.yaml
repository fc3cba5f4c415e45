# Three agents and an application on one machine. Run `docker compose up` in this directory; docs/deploy.md explains the rest.
name: quorate

x-container: &container
  read_only: true
  security_opt: [no-new-privileges]

# No agent has --init, so an agent that loses its volume joins again instead of creating a second cluster.
x-agent: &agent
  <<: *container
  image: quorate
  pull_policy: never
  command: [agent, --data=/var/lib/quorate, "--join=quorate:7373", --token-file=/join/token, "--api=0.0.0.0:7381"]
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
  # Creates the cluster and its tokens on the first start, and exits.
  setup:
    <<: *container
    image: quorate
    pull_policy: never
    build:
      context: ../..
      dockerfile: examples/Dockerfile
    entrypoint: [sh, /setup.sh]
    # New volumes belong to root.
    user: "0:0"
    healthcheck:
      disable: true
    tmpfs: [/tmp]
    volumes:
      - ./setup.sh:/setup.sh:ro,z
      - n1:/var/lib/quorate
      - n2:/others/n2
      - n3:/others/n3
      - join:/join
      - app:/app

  n1:
    <<: *agent
    hostname: n1
    volumes: ["n1:/var/lib/quorate", "join:/join", "app:/app"]
  n2:
    <<: *agent
    hostname: n2
    volumes: ["n2:/var/lib/quorate", "join:/join", "app:/app"]
  n3:
    <<: *agent
    hostname: n3
    volumes: ["n3:/var/lib/quorate", "join:/join", "app:/app"]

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
  # The join token. It admits agents, which have the role admin, so the application must not mount it.
  join: {}
  # The application's API token, and the certificate of the cluster's authority.
  app: {}

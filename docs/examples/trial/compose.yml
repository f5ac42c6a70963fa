# Adds the service `trial` to docker-compose.yml, to which its paths are relative. See docs/guides/your-program.md.
services:
  trial:
    build:
      context: docs/examples
      dockerfile: trial/Dockerfile
      args: { TRISTREAM_IMAGE: "${TRISTREAM_IMAGE:-tristream:latest}" }
    profiles: [tools]
    init: true
    # The trial reads the secrets and writes the reports as root. Your programs run as the user of --user.
    user: root
    networks: [cluster]
    working_dir: /reports
    environment:
      TRISTREAM_ENDPOINTS: az-a:5567,az-b:5567,az-c:5567
      TRISTREAM_URL: http://endpoint:4560
      TRISTREAM_SECRETS: /var/lib/tristream-secrets
      TRISTREAM_FAULT_TOKEN_FILE: /var/lib/tristream-secrets/fault-token
    volumes:
      - ./reports:/reports:z
      - secrets:/var/lib/tristream-secrets:ro
    entrypoint:
      - tristream
      - trial
      - --user=1000
      - --producer=python3 /app/orders.py producer
      - --consumer=python3 /app/orders.py consumer

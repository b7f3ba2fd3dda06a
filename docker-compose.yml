# Punctual on one machine, with its databases and its broker: docker compose up
# The first start makes all passwords and keys and keeps them in the volume `secrets`. Ports are open to this machine
# only. For production see docs/guides/operating/production.md.
name: punctual

x-punctual: &punctual
  image: punctual
  build: .
  init: true
  restart: unless-stopped
  environment: &settings
    # The prefix leaves the common names, such as DATABASE_URL, to your functions. If you set those here, they win.
    _PUNCTUAL_DEFAULT_DATABASE_URL_FILE: /secrets/database_url
    _PUNCTUAL_DEFAULT_REDIS_URL_FILE: /secrets/redis_url
    _PUNCTUAL_DEFAULT_BROKER_URL_FILE: /secrets/broker_url
    _PUNCTUAL_DEFAULT_SECRET_KEY_FILE: /secrets/secret_key
    PUNCTUAL_ADMIN_KEY_FILE: /secrets/admin_key
    PUNCTUAL_METRICS_PORT: 9540
    PUNCTUAL_EXTERNAL_TARGETS: ${PUNCTUAL_EXTERNAL_TARGETS:-}
    PUNCTUAL_QUEUE_PREFIX: ${PUNCTUAL_QUEUE_PREFIX:-}
    PUNCTUAL_HTTP_ALLOW_PRIVATE: ${PUNCTUAL_HTTP_ALLOW_PRIVATE:-}
    PUNCTUAL_HTTP_PROXY: ${PUNCTUAL_HTTP_PROXY:-}
    PUNCTUAL_HTTP_NO_PROXY: ${PUNCTUAL_HTTP_NO_PROXY:-}
    PUNCTUAL_HTTP2: ${PUNCTUAL_HTTP2:-}
    PUNCTUAL_RETENTION_DAYS: ${PUNCTUAL_RETENTION_DAYS:-}
    PUNCTUAL_KEEP_RUNS_DAYS: # its old name. If it is set, the start stops instead of deleting history
    PUNCTUAL_SECRETS: ${PUNCTUAL_SECRETS:-}
    PUNCTUAL_SHELL: ${PUNCTUAL_SHELL:-}
  volumes: ["secrets:/secrets:ro"]
  depends_on:
    release: {condition: service_completed_successfully}
    redis: {condition: service_healthy}
    rabbitmq: {condition: service_healthy}

# Healthy means ready: see docs/guides/operating/monitoring.md. A deploy waits for it before it stops the old container.
x-ready: &ready
  test: [CMD-SHELL, "python -m deploy.compose.probe http://127.0.0.1:$$PUNCTUAL_METRICS_PORT/readyz"]
  interval: 10s
  timeout: 10s
  retries: 3
  start_period: 90s

services:
  web:
    <<: *punctual
    command: gunicorn --config python:web.gunicorn_config web.main:app
    ports: ["127.0.0.1:${PORT:-8000}:8000"]
    healthcheck: {<<: *ready, test: [CMD, python, -m, deploy.compose.probe, "http://127.0.0.1:8000/readyz?process=1"]}

  beat:
    <<: *punctual
    command: celery -A beat.main:celery_app beat
    deploy: {replicas: 2}
    env_file: [{path: channels.env, required: false}]  # see docs/guides/notifications.md
    healthcheck: *ready

  worker:
    <<: *punctual
    command: celery -A workers.main:celery_app worker
    stop_grace_period: 60s  # lets running tasks finish
    env_file:
      - {path: secrets.env, required: false}  # PUNCTUAL_SECRET_NAME and PUNCTUAL_PROJECT_NAME
      - {path: channels.env, required: false}
    healthcheck: *ready

  flower:
    <<: *punctual
    command: sh -c 'FLOWER_BASIC_AUTH=admin:$$(cat /secrets/admin_key) exec celery -A workers.main:celery_app flower --address=0.0.0.0 --port=5555 --conf=workers/flower_config.py --read-only=true'
    ports: ["127.0.0.1:${FLOWER_PORT:-5555}:5555"]
    depends_on:
      ready: {condition: service_completed_successfully}

  # Waits until a worker offers its targets, then prints the addresses of the pages, the API and Flower.
  ready:
    <<: *punctual
    command: python -m deploy.compose.ready
    restart: "no"
    environment:
      PAGES: http://localhost:${PORT:-8000}/
      FLOWER: http://localhost:${FLOWER_PORT:-5555}/

  release:
    <<: *punctual
    command: alembic upgrade head
    restart: "no"
    depends_on:
      postgres: {condition: service_healthy}

  secrets:
    image: punctual
    build: .
    command: sh deploy/compose/secrets.sh
    environment: {HAS_PRODUCTION_ENV: "${OWNER_PASSWORD:+yes}"}
    volumes: ["secrets:/secrets"]

  postgres:
    image: postgres:17
    restart: unless-stopped
    environment: {POSTGRES_USER: punctual, POSTGRES_PASSWORD_FILE: /secrets/password}
    volumes: ["postgres:/var/lib/postgresql/data", "secrets:/secrets:ro"]
    depends_on: &secrets-made
      secrets: {condition: service_completed_successfully}
    healthcheck: {test: [CMD, pg_isready, --host=127.0.0.1, --username=punctual], interval: 2s, retries: 60}

  redis:
    image: redis:7-alpine
    restart: unless-stopped
    # It is filled from PostgreSQL. A file would keep it from starting if it were damaged, or of another version.
    command: redis-server /secrets/redis.conf --appendonly no --save "" --dir /tmp
    volumes: ["secrets:/secrets:ro"]
    depends_on: *secrets-made
    healthcheck: {test: [CMD-SHELL, "redis-cli ping | grep -E 'PONG|NOAUTH'"], interval: 2s, retries: 60}

  rabbitmq:
    image: rabbitmq:4.3-management
    hostname: rabbitmq  # RabbitMQ names its data folder after the host
    restart: unless-stopped
    command: sh -c 'RABBITMQ_DEFAULT_PASS=$$(cat /secrets/password) exec docker-entrypoint.sh rabbitmq-server'
    environment: {RABBITMQ_DEFAULT_USER: punctual}
    volumes: ["rabbitmq:/var/lib/rabbitmq", "secrets:/secrets:ro"]
    depends_on: *secrets-made
    healthcheck: {test: [CMD, rabbitmq-diagnostics, --quiet, check_port_connectivity], interval: 5s, timeout: 10s, retries: 30}

volumes: {secrets: , postgres: , rabbitmq: }

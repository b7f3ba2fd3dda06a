# Every push to main and every pull request.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions: {}

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lint:
    name: Lint and types
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    container: python:3.13-slim-trixie
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
      - run: script/lint

  unit:
    name: Unit tests on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13"]
    container: python:${{ matrix.python }}-slim-trixie
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
      - run: script/setup test
      - run: .venv/bin/pytest tests/unit

  # Runs with the newest and with the oldest supported servers. RabbitMQ is installed from Debian, because the tests
  # call rabbitmqctl, which must run on the same machine.
  tests:
    name: Full level, part ${{ matrix.part }}, ${{ matrix.stores }} stores
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        part: [1/4, 2/4, 3/4, 4/4, services]
        stores: [newest, oldest]
        include:
          - {stores: newest, python: 3.13-trixie, postgres: "17", redis: "7"}
          - {stores: oldest, python: 3.11-bookworm, postgres: "14", redis: "6.2"}
    container:
      image: python:${{ matrix.python }}
      options: --shm-size=1g --init  # without an init process, killed programs stay as zombies
      volumes: ["/usr/share/miniconda:/usr/share/miniconda"]  # the runner's conda fetches kustomize and Compose
    services:
      postgres:
        image: postgres:${{ matrix.postgres }}
        env:
          POSTGRES_HOST_AUTH_METHOD: trust
        options: --health-cmd pg_isready --health-interval 5s --health-timeout 5s --health-retries 20
      redis:
        image: redis:${{ matrix.redis }}
        options: --health-cmd "redis-cli ping" --health-interval 5s --health-timeout 5s --health-retries 20
    env:
      TEST_DATABASE_URL: postgresql+psycopg://postgres@postgres:5432/postgres
      TEST_REDIS_URL: redis://redis:6379/0
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
          fetch-depth: 0  # the previous release is in the history
      - name: Install the servers that the tests start
        run: |
          apt-get -qq update
          apt-get -qq install -y --no-install-recommends default-jre-headless nodejs npm postgresql rabbitmq-server redis-server
          rabbitmq-server -detached
          ln -s /usr/share/miniconda/bin/conda /usr/local/bin/conda
      - if: matrix.part != 'services'
        run: .ci/run --full --part "$PART"
      - name: Integration tests on the services above
        if: matrix.part == 'services'
        run: .ci/run tests/integration -m "quick or thorough or slow or rabbitmq"

  # Homebrew provides PostgreSQL and Redis, as on a user's Mac. Most other tests need Linux.
  macos:
    name: The main job on ${{ matrix.system }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, macos-15-intel]
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
      - run: script/test tests/acceptance/test_main_job.py -m quick

  image:
    name: Image
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
      - run: docker build --pull --tag punctual:ci .
      - run: .ci/scan punctual:ci
      - run: docker build --pull --target backup --tag punctual-backup:ci .
      - run: .ci/scan punctual-backup:ci
      - run: docker build --pull --target gateway --tag punctual-gateway:ci .
      - run: .ci/scan punctual-gateway:ci

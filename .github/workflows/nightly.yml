# Runs the tests that are too slow for a pull request, and finds out early if a new Celery breaks the workers.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions: {}

jobs:
  tests:
    name: Group ${{ matrix.group }}, ${{ matrix.celery }} Celery
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        group: [shared_stack, clients, servers, interfaces, acceptance, faults, integration, unit]
        celery: [pinned]
        include:
          - {group: shared_stack, celery: newest}
          - {group: integration, celery: newest}
    container:
      image: python:3.11-bookworm
      options: --shm-size=1g
      volumes: ["/usr/share/miniconda:/usr/share/miniconda"]  # the runner's conda fetches other versions of the servers
    env:
      DRILL: "1"
      GROUP: ${{ matrix.group }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
          fetch-depth: 0  # the previous release is in the history
      - name: Install the servers that the tests start
        run: |
          apt-get -qq update
          apt-get -qq install -y --no-install-recommends nodejs npm postgresql rabbitmq-server redis-server
          rabbitmq-server -detached
          ln -s /usr/share/miniconda/bin/conda /usr/local/bin/conda
      - if: matrix.celery == 'newest'
        run: script/setup test && .venv/bin/pip install --upgrade celery kombu billiard amqp
      - run: .ci/run -m "$GROUP" --ignore tests/acceptance/test_first_minutes.py

  # This job has no container, because its tests need the runner's Docker.
  readme:
    name: The README, from an empty clone
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
    env:
      DRILL: "1"
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8  # v5.0.0
        with:
          persist-credentials: false
      - run: script/test --yes tests/acceptance/test_first_minutes.py

name: Tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Lint, documentation and all tiers, against the originals. The tests need Debian's packages, root and namespaces.
  complete:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init
    steps:
      - name: Install the tools that scripts/deps/install expects
        run: |
          apt-get update
          apt-get install --yes bzip2 ca-certificates curl default-jdk-headless gcc git make maven python3-dev \
            python3-venv
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: bash .ci/run

  pythons:
    name: Python ${{ matrix.python }} on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        include:
          - {os: ubuntu-24.04-arm, python: "3.15"}
          - {os: macos-15, python: "3.11"}
          - {os: macos-15, python: "3.15"}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Use every service of an installed package
        run: |
          python -m venv "$RUNNER_TEMP/installed"
          "$RUNNER_TEMP/installed/bin/pip" install --constraint requirements/test.txt '.[standard]' \
            py-consul py-eureka-client
          "$RUNNER_TEMP/installed/bin/python" tests/tools/compat/packaging/smoke.py
      # Without CI, a test that needs root is skipped instead of failed.
      - if: runner.os == 'Linux'
        run: env -u CI make test test-slow test-simulation
      - if: runner.os == 'macOS'
        run: env -u CI make test-unit ARGS="tests/*/unit tests/tools/integration/testing"

  dependencies-have-wheels:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - run: scripts/check-wheels

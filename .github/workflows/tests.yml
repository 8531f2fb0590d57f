name: Tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 19 * * *"

permissions:
  contents: read

concurrency:
  group: tests-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Lint, documentation and the tiers that .ci/run chooses, or all tiers each night. The tests need Debian's packages,
  # root and namespaces.
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init
    steps:
      - name: Install the tools that scripts/deps/install expects
        run: |
          apt-get update
          apt-get install --yes bzip2 ca-certificates curl git libc6-dev make
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install Maven, and the versions of Python, GCC and Java that Debian lacks
        run: |
          micromamba create --yes --prefix /opt/tools --channel conda-forge python=3.15 gcc=16 openjdk=25 maven
          echo /opt/tools/bin >>"$GITHUB_PATH"
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$PWD"
      - run: bash .ci/run ${{ github.event_name == 'schedule' && '--all' || '' }}

  systems:
    name: On ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Use every service of an installed package
        run: |
          python -m venv "$RUNNER_TEMP/installed"
          "$RUNNER_TEMP/installed/bin/pip" install --constraint requirements/test.txt '.[standard]' \
            py-consul py-eureka-client
          "$RUNNER_TEMP/installed/bin/python" tests/tools/compat/packaging/smoke.py
      # Without CI, a test that needs root is skipped instead of failed.
      - if: runner.os == 'Linux'
        run: |
          env -u CI make test
          if [ "$GITHUB_EVENT_NAME" != schedule ] && .ci/servers unchanged; then
            export AREAS="explore libraries tools"
          fi
          env -u CI make test-slow test-simulation
      - if: runner.os == 'macOS'
        run: env -u CI make test-unit ARGS="tests/*/unit tests/tools/integration/testing"

  dependencies-have-wheels:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: scripts/check-wheels

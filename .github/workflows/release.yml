# Builds a wheel with the full build for each platform, and a plain wheel and an sdist for all others. For a tag, it
# attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  plain:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      # The wheel is built from the sdist, so the next step tests both.
      - run: QUORATE_BUILD=interpreted pipx run --python python build==1.6.1
      - run: make .venv/runtime.stamp
      - name: Use every service of the wheel
        run: |
          .venv/bin/pip install --force-reinstall --no-deps dist/*.whl
          .venv/bin/pip install --constraint requirements/test.txt -r requirements/demo.txt py-consul py-eureka-client
          .venv/bin/python tests/tools/compat/packaging/smoke.py
      - uses: actions/upload-artifact@v5
        with:
          name: wheel-plain
          path: dist/*
          if-no-files-found: error

  # pyproject.toml has the settings of cibuildwheel.
  compiled:
    name: full build on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    steps:
      - uses: actions/checkout@v5
      - run: pipx run cibuildwheel==4.4.0 --output-dir dist
        env:
          CIBW_BUILD: cp315-*
      - uses: actions/upload-artifact@v5
        with:
          name: wheel-${{ matrix.os }}
          path: dist/*.whl
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: [plain, compiled]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          pattern: wheel-*
          merge-multiple: true
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --repo "$GITHUB_REPOSITORY"
        env:
          GH_TOKEN: ${{ github.token }}

# Runs the CI gate, and `make test` on each supported Python.
# This workflow has been checked with actionlint, but has not run yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      newest-dependencies:
        description: Run all tests, with the newest Python packages instead of those in constraints/.
        type: boolean
        default: false

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test: # as in the README: an ordinary user with only Python and make
    if: ${{ !inputs.newest-dependencies }}
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"] # On 3.15, pip compiles orjson with the runner's Rust.
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      - run: make test PYTHON=python
      - name: Keep the logs of the tests
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.python }}
          path: _trial_temp*/**/*.log
          retention-days: 14

  gate:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.newest-dependencies && 240 || 90 }}
    container:
      # .ci/run installs Debian's packages, for which it must run as root. This is Debian 12 with the version in
      # .python-version. The interpreters of actions/setup-python need a newer glibc than Debian 12 has.
      image: python:3.14-slim-bookworm
      # Some tests leave orphaned processes, which process 1 has to reap. The simulation keeps its files in /dev/shm.
      options: --init --shm-size=1g
    steps:
      - name: Install the prerequisites of .ci/run and Node.js
        run: |
          apt-get -qq update
          apt-get -qq install --no-install-recommends ca-certificates git libatomic1 make procps
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Upgrade the constraints
        if: inputs.newest-dependencies
        run: |
          make lock
          git diff constraints
      - run: bash .ci/run
      - name: Run the other tests
        if: ${{ !cancelled() && inputs.newest-dependencies }}
        run: make test-all
      - name: Keep the logs of the tests
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-gate
          path: _trial_temp*/**/*.log
          retention-days: 14

# Runs the CI gate on GitHub Actions. This workflow has been checked with actionlint, but has not run yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      newest-dependencies:
        description: Test with the newest Python packages instead of those in constraints/.
        type: boolean
        default: false

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: debian:12 # .ci/run installs Debian's packages, for which it must run as root.
      # Some tests leave orphaned processes, which process 1 has to reap. The simulation keeps its files in /dev/shm.
      options: --init --shm-size=1g
    steps:
      - name: Install the prerequisites of .ci/run
        run: |
          apt-get -qq update
          apt-get -qq install --no-install-recommends ca-certificates git make procps python3-venv
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Upgrade the constraints
        if: inputs.newest-dependencies
        run: |
          make lock
          git diff constraints
      - run: bash .ci/run
      - name: Test with the database servers
        if: ${{ !cancelled() && inputs.newest-dependencies }}
        run: python3 -m tools.ci --keep-going test-mysql test-postgresql

name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The other workflows run their tests in this environment too.
  workflow_call:
    inputs:
      slice:
        description: A slice of the full suite to run instead of the gate
        type: string

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # .ci/setup needs root on Debian. Some tests mount file systems, or start a container engine.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged --shm-size=1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade tests and the linter need earlier commits
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # With micromamba, .ci/setup installs newer versions of Node.js and pg_dump than Debian has.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.m2/repository
          key: downloads-${{ hashFiles('go.sum', '*/go.sum') }}
      - if: ${{ !inputs.slice }}
        run: .ci/run
      - if: ${{ inputs.slice }}
        run: .ci/setup && make build && make test-all SLICE="$NAME"
        env:
          NAME: ${{ inputs.slice }}

  # These machines have only what a new user has: Go, a C compiler, make and Node.js.
  platforms:
    if: ${{ !inputs.slice }}
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: "**/go.sum"
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - run: make build
      # Without the variable CI, a test that needs another program, such as nginx, is skipped.
      - run: env -u CI make test
      - name: Test the embedded servers
        run: go test -short ./internal/base/parentdeath ./internal/tool/devbroker ./internal/tool/devpostgres
      - name: Install rkcy, and run a new project
        run: go test -timeout 30m -run '^TestInstall$' ./internal/tool/scaffold

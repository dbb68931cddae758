# The tag itself publishes the Go module. This workflow checks it, and then publishes rkcy and the TypeScript client.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  install:
    strategy:
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - name: Build and test a new project, without a checkout
        run: |
          go install "github.com/rocketcycle/rocketcycle/cmd/rkcy@$GITHUB_REF_NAME"
          rkcy new ledger
          make -C ledger build test

  rkcy:
    needs: [gate, install]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      # A prerelease, such as v0.2.0-rc.1, takes the entry of the version that it leads to.
      - name: Take the release notes from the changelog
        run: |
          awk -v tag="$GITHUB_REF_NAME" '
            BEGIN { version = substr(tag, 2); sub(/-.*/, "", version) }
            /^## / { keep = $2 == version; next }
            keep' CHANGELOG.md |
            sed -E "s|\]\(([^):]+)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" >"$RUNNER_TEMP/notes.md"
          test -s "$RUNNER_TEMP/notes.md" || { echo "CHANGELOG.md has no entry for $GITHUB_REF_NAME" >&2; exit 1; }
      - uses: goreleaser/goreleaser-action@v6
        with:
          version: "~> v2"
          args: release --release-notes ${{ runner.temp }}/notes.md
        env:
          GITHUB_TOKEN: ${{ github.token }}
          GORELEASER_CURRENT_TAG: ${{ github.ref_name }} # a release may share its commit with a prerelease

  # This comes last, because npm never accepts the same version twice.
  npm:
    needs: rkcy
    runs-on: ubuntu-latest
    permissions:
      contents: read
      id-token: write # for trusted publishing, and for the package's provenance
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 24 # trusted publishing needs npm 11.5.1
          package-manager-cache: false
      - run: tools/typescript.sh build
      # Only a package that exists can have a trusted publisher, so the first release needs a token.
      - name: Publish the TypeScript client
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
        run: |
          if [ -n "$NPM_TOKEN" ]; then
            registry=$(npm config get registry)
            npm config set "${registry#https:}:_authToken" "$NPM_TOKEN"
          fi
          tools/typescript.sh publish "$GITHUB_REF_NAME" --provenance

# Builds and publishes rkcy. .github/workflows/release.yml runs it, and "make test-all SLICE=publishing" rehearses it.
version: 2
project_name: rkcy
dist: build/release

# "rkcy new" makes a project depend on rkcy's own version only if rkcy was built from a downloaded module.
# Otherwise it looks for the checkout that it was built from.
gomod:
  proxy: true

builds:
  - main: ./cmd/rkcy
    env: [CGO_ENABLED=0] # unlike a project's program, rkcy contains no Kafka client
    goos: [linux, darwin]
    goarch: [amd64, arm64]
    ldflags: [-s]

# Without a version in their names, the newest files have constant addresses.
archives:
  - name_template: "rkcy_{{ .Os }}_{{ .Arch }}"
    files: [LICENSE]

checksum:
  name_template: checksums.txt

release:
  prerelease: auto

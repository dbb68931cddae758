version: "2"

run:
  allow-serial-runners: true # wait for a run in another checkout
# Each linter is enabled to catch a specific kind of bug.
linters:
  default: none
  enable:
    - errcheck       # a lost error is lost data
    - errorlint      # errors are wrapped, so == and type assertions miss them
    - govet
    - staticcheck
    - ineffassign
    - unused
    - bodyclose      # leaked connections
    - containedctx   # contexts are passed, not stored
    - exhaustive     # a new code or kind must be handled everywhere
    - gosec
    - copyloopvar
    - nilerr
    - rowserrcheck
    - sqlclosecheck
    - unconvert
    - usestdlibvars
    - depguard       # keeps Kafka and PostgreSQL clients in their packages
    - forbidigo      # package time rounds down, which makes a due time early
    - lll            # the end of a long line goes unread
    - nolintlint     # a comment that suppresses nothing would hide the next finding
  settings:
    lll:
      line-length: 140 # wrap at about 120
      tab-width: 4
    exhaustive:
      default-signifies-exhaustive: true
      # The constants of these types are range bounds or a protocol's full list of
      # requests, which no switch is meant to cover.
      ignore-types: 'protobuf/encoding/protowire\.Number$|franz-go/pkg/kmsg\.Key$'
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: '^time\.(Time|Duration)\.(Unix|UnixMilli|UnixMicro|Milliseconds|Microseconds|Truncate)$'
          msg: it rounds down; choose the direction with internal/base/quantity
    gosec:
      excludes:
        - G115       # conversions between integer widths are bounded by the formats
        - G204       # development tools start servers
        - G304       # files are named by the operator
    depguard:
      rules:
        kafka:
          list-mode: lax
          files: ["!**/internal/kafka/**"]
          deny:
            - pkg: github.com/confluentinc/confluent-kafka-go
              desc: only internal/kafka may import librdkafka
        postgres:
          list-mode: lax
          files: ["!**/pkg/storage/postgres/**", "!**/internal/**", "!**/test/**", "!**/examples/recipes/**", "!**/*_test.go"]
          deny:
            - pkg: github.com/jackc/pgx
              desc: PostgreSQL is known in pkg/storage/postgres only
  exclusions:
    generated: strict
    rules:
      # Tests, and the helpers that several packages of tests share.
      - path: _test\.go|^test/internal/(node|program|rpg)test/
        linters: [gosec, errcheck, containedctx, forbidigo]
      # The paths come from the developer's own environment, and lead to the cache of released programs.
      - path: ^test/internal/release/
        text: G703
        linters: [gosec]
      # The codec reads and writes through pointers, and checks the bounds itself.
      - path: ^(internal/base/codec|pkg/rkcyimpl/wire)/
        text: G103
        linters: [gosec]
      # A reading of the clock is rounded down: time.Now().UnixMilli(), now.UnixMilli().
      - text: '\b(Now\(\)|now)\.Unix(Milli)?`'
        linters: [forbidigo]
      # pgtype truncates values as their columns do. The examples cannot import internal packages.
      - path: ^(internal/base/quantity|internal/core/pgtype|examples|test)/
        linters: [forbidigo]
formatters:
  enable: [gofmt]

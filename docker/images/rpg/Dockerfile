# The rpg example. Build it from the root of the repository, as build.sh does.

# The Go package ships librdkafka as a static library for glibc, so the program is built
# with cgo and needs glibc at run time. All three images must have the same glibc version.
ARG GO_IMAGE=golang:1.26.10-bookworm
ARG BASE_IMAGE=debian:bookworm-20250811-slim
# The source of pg_dump and pg_restore. Use the major version of your servers.
ARG POSTGRES_IMAGE=postgres:17.6-bookworm

FROM ${GO_IMAGE} AS build
ARG GOFLAGS=-trimpath
WORKDIR /src
COPY go.mod go.sum ./
RUN --mount=type=cache,target=/go/pkg/mod go mod download
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=1 go build -ldflags='-s -w' -o /out/rpg ./examples/rpg

# "rpg db backup" and "rpg db restore" run these programs. Debian's own are older than the servers.
FROM ${POSTGRES_IMAGE} AS postgres
WORKDIR /out
RUN mkdir bin lib && \
    cp "/usr/lib/postgresql/$PG_MAJOR/bin/pg_dump" "/usr/lib/postgresql/$PG_MAJOR/bin/pg_restore" bin && \
    ldd bin/pg_dump bin/pg_restore >/tmp/libraries && \
    sed -nE '/lib(c|m|resolv)\.so/d; s/.* => (\S+) .*/\1/p' /tmp/libraries >/tmp/paths && \
    xargs --arg-file=/tmp/paths -I {} cp {} lib

FROM ${BASE_IMAGE}
COPY --from=postgres /out/ /usr/local/
# A new volume at /backups inherits the owner of the directory.
RUN ldconfig && pg_dump --version && install -d -o 10001 -g 10001 -m 0700 /backups
# CA certificates, for TLS connections to the brokers.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/rpg /usr/local/bin/rpg
COPY --chmod=0755 docker/images/rpg/healthy /usr/local/bin/healthy
USER 10001:10001
WORKDIR /tmp
# 11370 is HTTP, 11371 is gRPC.
EXPOSE 11370 11371
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s --retries=6 CMD ["healthy", "127.0.0.1", "11370"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["rpg"]
# This refuses to start until edge.auth is set. Put a proxy with TLS in front of these ports.
CMD ["run", "--allow-plaintext", "--set", "edge.http=0.0.0.0:11370", "--set", "edge.grpc=0.0.0.0:11371"]

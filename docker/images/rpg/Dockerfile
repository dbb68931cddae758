# The rpg example. Build it from the root of the repository, as build.sh does.

# The Go package ships librdkafka as a static library for glibc, so the program is built
# with cgo and needs glibc at run time. Both stages use the same glibc version.
FROM golang:1.26.10-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN --mount=type=cache,target=/go/pkg/mod go mod download
COPY . .
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=1 go build -trimpath -ldflags='-s -w' -o /out/rpg ./examples/rpg

FROM debian:bookworm-20250811-slim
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
# There is no TLS or authentication, so publish these ports only on loopback.
CMD ["run", "--insecure", "--http", "0.0.0.0:11370", "--grpc", "0.0.0.0:11371"]

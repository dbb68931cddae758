package devbroker_test

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// Without validation, the broker allocates the size that the first four bytes declare and waits for
// the rest of the request, or panics on the API key.
func TestBrokerDisconnectsOtherProtocols(t *testing.T) {
	t.Parallel()
	embedded, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	noError(t, err)
	t.Cleanup(embedded.Close)
	for broker, addr := range map[string]string{
		"embedded": embedded.Bootstrap(),
		"kfake":    kafkatest.Cluster(t, kfake.NumBrokers(1)).ListenAddrs()[0],
	} {
		for name, data := range map[string]string{
			"HTTP":            "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
			"TLS":             "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\x00",
			"PostgreSQL":      "\x00\x00\x00\x08\x04\xd2\x16\x2f",
			"empty request":   "\x00\x00\x00\x00\x00\x00",
			"gossip":          "\xf4\x0arpg.dev.id",
			"over the limit":  "\x06\x40\x00\x01" + "\x00\x12\x00\x00\x00\x00\x00\x01",
			"unknown API key": "\x00\x00\x00\x0a" + "\x7f\xff\x00\x00\x00\x00\x00\x01\xff\xff",
		} {
			t.Run(broker+"/"+name, func(t *testing.T) {
				conn, err := net.Dial("tcp", addr)
				noError(t, err)
				defer conn.Close()
				noError(t, conn.SetDeadline(time.Now().Add(30*time.Second)))
				_, err = conn.Write([]byte(data))
				noError(t, err)
				if n, err := conn.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
					t.Fatalf("Read = %d, %v; want a closed connection", n, err)
				}
			})
		}
		client, err := kgo.NewClient(kgo.SeedBrokers(addr))
		noError(t, err)
		if err := client.Ping(t.Context()); err != nil {
			t.Errorf("%s no longer serves Kafka clients: %v", broker, err)
		}
		client.Close()
	}
}

// The test is not parallel, because it changes a limit of the process.
func TestBrokerSurvivesLackOfFiles(t *testing.T) {
	embedded, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	noError(t, err)
	t.Cleanup(embedded.Close)
	var files syscall.Rlimit
	noError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
	// Control runs after the client has got its socket, so that only the broker lacks one.
	dialer := net.Dialer{Control: func(string, string, syscall.RawConn) error {
		return syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: files.Max})
	}}
	conn, err := dialer.Dial("tcp", embedded.Bootstrap())
	time.Sleep(100 * time.Millisecond) // the broker's failure to accept cannot be observed
	noError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files))
	noError(t, err)
	defer conn.Close()

	client, err := kgo.NewClient(kgo.SeedBrokers(embedded.Bootstrap()))
	noError(t, err)
	defer client.Close()
	noError(t, client.Ping(t.Context()))
}

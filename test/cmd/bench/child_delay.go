package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// endpoints holds the addresses of PostgreSQL and of the only broker, as IP:port.
type endpoints struct {
	Database string `json:"database"`
	Broker   string `json:"broker"`
}

// roundTrip is the delay that a simulated network adds to a request and its response.
const roundTrip = time.Millisecond

// runDelay simulates a network in front of the servers, in a child process. It reports the addresses of its proxies.
func runDelay(_ context.Context, servers endpoints) error {
	database, err := newDelayProxy(servers.Database, roundTrip, false)
	if err != nil {
		return err
	}
	broker, err := newDelayProxy(servers.Broker, roundTrip, true)
	if err != nil {
		return err
	}
	go database.serve()
	go broker.serve()
	return serveChild(os.Stdin, os.Stdout, endpoints{Database: database.addr(), Broker: broker.addr()}, childHooks{})
}

// delayProxy adds latency to TCP connections without limiting their throughput: like a long cable, it carries many
// messages at once. It adds the whole delay to the responses, which a client cannot tell from half in each direction.
type delayProxy struct {
	listener net.Listener
	target   string
	delay    time.Duration
	// next reads the next part of a server's responses.
	next func(*bufio.Reader) ([]byte, error)
}

// newDelayProxy listens on a free port of the target's IP address.
func newDelayProxy(target string, delay time.Duration, isBroker bool) (*delayProxy, error) {
	server, err := netip.ParseAddrPort(target)
	if err != nil {
		return nil, err
	}
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(server.Addr(), 0)))
	if err != nil {
		return nil, err
	}
	p := &delayProxy{listener: l, target: target, delay: delay, next: readAvailable}
	if isBroker {
		// A client connects to the address that the broker advertises, and would bypass the proxy. In every response
		// that has an address, the port follows the host, so it can be replaced without decoding the response.
		advertised := func(port uint16) []byte {
			return binary.BigEndian.AppendUint32([]byte(server.Addr().String()), uint32(port))
		}
		direct, proxied := advertised(server.Port()), advertised(netip.MustParseAddrPort(p.addr()).Port())
		p.next = func(r *bufio.Reader) ([]byte, error) {
			response, err := readKafkaResponse(r)
			return bytes.ReplaceAll(response, direct, proxied), err
		}
	}
	return p, nil
}

func (p *delayProxy) addr() string { return p.listener.Addr().String() }

// serve forwards connections until the listener is closed. A connection lasts until either side closes it.
func (p *delayProxy) serve() {
	for {
		client, err := supervise.Accept(p.listener)
		if err != nil {
			return
		}
		go p.forward(client)
	}
}

// inTransit is a part of a server's responses, and the time at which it reaches the client.
type inTransit struct {
	data []byte
	due  time.Time
}

func (p *delayProxy) forward(client net.Conn) {
	defer func() { _ = client.Close() }()
	timer, err := newPreciseTimer()
	if err != nil {
		return
	}
	defer timer.close()
	server, err := net.Dial("tcp", p.target)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close() // ends the other goroutine
	}()
	cable := make(chan inTransit, 1024)
	go func() {
		defer close(cable)
		responses := bufio.NewReaderSize(server, 256<<10)
		for {
			data, err := p.next(responses)
			if err != nil {
				return
			}
			cable <- inTransit{data, time.Now().Add(p.delay)}
		}
	}()
	for part := range cable {
		err := timer.sleep(time.Until(part.due))
		if err == nil {
			_, err = client.Write(part.data)
		}
		if err != nil {
			_ = client.Close() // ends both goroutines, while this loop empties the channel
		}
	}
}

// readAvailable waits for data, and returns all that has arrived.
func readAvailable(r *bufio.Reader) ([]byte, error) {
	if _, err := r.Peek(1); err != nil {
		return nil, err
	}
	data := make([]byte, r.Buffered())
	_, err := io.ReadFull(r, data)
	return data, err
}

// readKafkaResponse returns one response, with its size prefix.
func readKafkaResponse(r *bufio.Reader) ([]byte, error) {
	size, err := r.Peek(4)
	if err != nil {
		return nil, err
	}
	response := make([]byte, 4+binary.BigEndian.Uint32(size))
	_, err = io.ReadFull(r, response)
	return response, err
}

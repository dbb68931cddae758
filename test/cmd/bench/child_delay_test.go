package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"
)

// echoThroughProxy returns a connection that leads through a proxy to a server that echoes, and that server's address.
func echoThroughProxy(t *testing.T, delay time.Duration) (net.Conn, string) {
	t.Helper()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	go func() {
		if c, err := server.Accept(); err == nil {
			io.Copy(c, c)
			c.Close()
		}
	}()
	p, err := newDelayProxy(server.Addr().String(), delay, true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.listener.Close() })
	go p.serve()
	c, err := net.Dial("tcp", p.addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, server.Addr().String()
}

func TestDelayProxyDelaysMessagesConcurrently(t *testing.T) {
	const delay, messages = 200 * time.Millisecond, 500
	c, _ := echoThroughProxy(t, delay)
	sent, began := bytes.Repeat([]byte{0, 0, 0, 1, 'x'}, messages), time.Now()
	c.SetDeadline(began.Add(messages * delay / 2)) // delays that add up would miss it
	if _, err := c.Write(sent); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("got %q, %v", got, err)
	}
	if took := time.Since(began); took < delay {
		t.Errorf("the responses took %v, want at least %v", took, delay)
	}
}

func TestDelayProxyAdvertisesItself(t *testing.T) {
	response := func(addr string) []byte {
		body := binary.BigEndian.AppendUint32([]byte("127.0.0.1"), uint32(netip.MustParseAddrPort(addr).Port()))
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
	}
	c, broker := echoThroughProxy(t, time.Millisecond)
	if _, err := c.Write(response(broker)); err != nil {
		t.Fatal(err)
	}
	got, err := readKafkaResponse(bufio.NewReader(c))
	if want := response(c.RemoteAddr().String()); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

package gateway

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"
)

// net/http answers some malformed HTTP/2 requests without calling a handler, and keeps their headers until the client
// has read the answer. Thirty bytes can pin 64 KiB in that way. The only place to count such requests is the decrypted
// input, so this file terminates TLS, and net/http sees every connection as unencrypted.

// headerTimeout limits the arrival of each HTTP/1 header. For the first one, it includes the TLS handshake.
const headerTimeout = 10 * time.Second

// webListener is the listener of the HTTP port.
type webListener struct {
	layerListener
	tls *tls.Config // nil without TLS
}

// Accept implements net.Listener.
func (l webListener) Accept() (net.Conn, error) {
	conn, err := l.layerListener.Accept()
	socket, ok := conn.(*layerConn)
	switch {
	case err != nil:
		return nil, err
	case !ok:
		return nil, errors.Join(errors.New("the HTTP listener must use TCP"), conn.Close())
	case l.tls == nil:
		return &webConn{halfCloser: socket, addr: &socket.addr}, nil
	}
	return &webConn{halfCloser: tls.Server(socket, l.tls), addr: &socket.addr, logger: l.connections.logger}, nil
}

// halfCloser has the method with which net/http keeps a reset from overtaking its last response.
type halfCloser interface {
	net.Conn
	CloseWrite() error
}

type webConn struct {
	halfCloser
	addr   *layerAddr
	frames frameScanner
	logger *slog.Logger
}

// Read implements net.Conn.
func (c *webConn) Read(p []byte) (int, error) {
	if encrypted, ok := c.halfCloser.(*tls.Conn); ok && c.addr.tls == nil {
		if err := handshake(encrypted); err != nil {
			if first := encrypted.Close() == nil; first { // net/http reads again after an error
				c.logger.Debug("a TLS handshake has failed", "address", c.RemoteAddr().String(), "error", err)
			}
			return 0, err
		}
		c.addr.tls = new(encrypted.ConnectionState())
	}
	n, err := c.halfCloser.Read(p)
	if m := c.addr.meter; m != nil {
		opened := c.frames.countStreams(p[:n])
		switch {
		case !c.frames.isHTTP1:
			m.addUnhandled(opened, c.frames.largest)
		case m.requests.Load() == 0:
			m.unparsed.Add(int64(n))
		}
	}
	return n, err
}

// meterState is the http.Server's ConnState. It keeps a meter from taking other input for a header.
func meterState(conn net.Conn, state http.ConnState) {
	addr, ok := conn.LocalAddr().(*layerAddr)
	switch {
	case !ok || addr.meter == nil:
	case state == http.StateIdle: // net/http may have discarded a body since the handler returned
		addr.meter.unparsed.Store(0)
	case state == http.StateHijacked: // a WebSocket is a request that outlasts its handler
		addr.meter.requests.Add(1)
	}
}

func handshake(conn *tls.Conn) error {
	ctx, cancel := context.WithTimeout(context.Background(), headerTimeout)
	defer cancel()
	err := conn.HandshakeContext(ctx)
	if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
		_, _ = io.WriteString(plain.Conn, "HTTP/1.0 400 Bad Request\r\n\r\nThis port requires TLS; use https://.\n")
	}
	return err
}

// restoreTLS sets r.TLS, as net/http would if it had terminated TLS.
func restoreTLS(r *http.Request) {
	if addr, ok := localAddr(r.Context()).(*layerAddr); ok {
		r.TLS = addr.tls
	}
}

// clientPreface begins an HTTP/2 connection (RFC 9113, section 3.4).
const clientPreface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// frameScanner follows the frames in the input of a connection.
type frameScanner struct {
	preface int // bytes of clientPreface that have arrived
	isHTTP1 bool
	header  [9]byte // length (3 bytes), type, flags and stream (4 bytes)
	filled  int     // bytes of header that have arrived
	payload int     // bytes until the next frame
	// block is the size of the last request's header, which can span frames, and largest is its maximum so far.
	block, largest int64
}

// countStreams returns the number of streams that the next part of the input opens.
func (s *frameScanner) countStreams(input []byte) (opened int64) {
	for len(input) > 0 && !s.isHTTP1 {
		n := 1
		switch {
		case s.preface < len(clientPreface):
			s.isHTTP1 = input[0] != clientPreface[s.preface]
			s.preface++
		case s.payload > 0:
			n = min(s.payload, len(input))
			s.payload -= n
		default:
			n = copy(s.header[s.filled:], input)
			s.filled += n
		}
		input = input[n:]
		if s.filled < len(s.header) {
			continue
		}
		s.filled = 0
		s.payload = int(binary.BigEndian.Uint32(s.header[:]) >> 8)
		const typeHeaders, typeContinuation = 1, 9
		switch s.header[3] {
		case typeHeaders: // trailers count too, but none of our protocols sends any
			opened++
			s.block = int64(s.payload)
		case typeContinuation:
			s.block += int64(s.payload)
		}
		s.largest = max(s.largest, s.block)
	}
	return opened
}

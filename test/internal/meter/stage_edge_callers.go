package meter

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// concurrentTrades is the number of trades in a frame, or in flight in the Go client.
	concurrentTrades = 128
	// patience is the timeout of a call, which valgrind slows down.
	patience = 30 * time.Second
	// tradeMethod is the method that all callers call.
	tradeMethod = rpgv1.RpgService_Trade_FullMethodName
)

// tradeMark occurs once in each response to a trade, in any encoding. Counting it costs far less than decoding.
var tradeMark = []byte("Trader " + generatedKey(2))

func newRequestKey() string { return txn.NewID().String() + txnctx.RandomKeySuffix }

// openStream returns a caller that sends full frames on a gRPC stream, as a busy Go client does.
func openStream(ctx context.Context, edge *server.Server) (caller, error) {
	const window = 1 << 20
	conn, err := grpc.NewClient(edge.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	stream, err := edgev1.NewCallServiceClient(conn).Stream(ctx, grpc.ForceCodecV2(frame.GRPCCodec{CodecV2: frame.NewMessageCodec()}))
	return func(n int) (func() error, error) {
		frames := make([]frame.Raw, n/concurrentTrades)
		for i := range n {
			r := frame.Request{ID: strconv.Itoa(i), Method: tradeMethod, Key: newRequestKey(), Timeout: patience}
			r.Body = encode(tradeRequest())
			frames[i/concurrentTrades] = frame.AppendRequest(frames[i/concurrentTrades], &r)
		}
		return func() error { return exchangeFrames(stream, frames) }, nil
	}, err
}

func exchangeFrames(stream grpc.ClientStream, frames []frame.Raw) error {
	for i := range frames {
		if err := stream.SendMsg(&frames[i]); err != nil {
			return err
		}
		for answered := 0; answered < concurrentTrades; {
			var responses frame.Raw
			if err := stream.RecvMsg(&responses); err != nil {
				return err
			}
			n := bytes.Count(responses, tradeMark[:len("Trader ")]) / 2
			if n == 0 {
				return fmt.Errorf("a frame has no result: %q", responses)
			}
			answered += n
		}
	}
	return nil
}

// openClient returns a caller that uses the Go client. Its count exceeds that of openStream by the client's work.
func openClient(ctx context.Context, edge *server.Server) (caller, error) {
	c, err := client.New(client.Config{Addrs: []string{edge.GRPCAddr()}, MaxSilence: patience})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, c.Close)
	service, request := rpgv1.NewRpgServiceClient(c), tradeRequest()
	return func(n int) (func() error, error) {
		return func() error {
			var callers errgroup.Group
			for range concurrentTrades {
				callers.Go(func() (err error) {
					for i := 0; i < n/concurrentTrades && err == nil; i++ {
						_, err = service.Trade(ctx, request)
					}
					return err
				})
			}
			return callers.Wait()
		}, nil
	}, nil
}

// openSocket returns a caller that sends one trade at a time on a WebSocket, in JSON, as a browser does.
func openSocket(ctx context.Context, edge *server.Server) (caller, error) {
	options := &websocket.DialOptions{Subprotocols: []string{frame.SubprotocolJSON}}
	socket, _, err := websocket.Dial(ctx, "ws://"+edge.HTTPAddr()+"/v1/ws", options)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = socket.CloseNow() })
	forever := context.WithoutCancel(ctx) // watching a context would cost more than the rest of a write
	var response bytes.Buffer
	return oneAtATime(func(i int, body []byte) []byte {
		const format = `{"requests":[{"request_id":"%d","method":%q,"idempotency_key":%q,"body":%s}]}`
		return fmt.Appendf(nil, format, i, tradeMethod[1:], newRequestKey(), body)
	}, func(request []byte) ([]byte, error) {
		if err := socket.Write(forever, websocket.MessageText, request); err != nil {
			return nil, err
		}
		_, r, err := socket.Reader(forever)
		if err != nil {
			return nil, err
		}
		response.Reset()
		_, err = response.ReadFrom(r)
		return response.Bytes(), err
	}), nil
}

// openHTTP returns a caller that sends one trade at a time over HTTP/1.1, in JSON. The client of net/http would cost as
// much as the edge.
func openHTTP(ctx context.Context, edge *server.Server) (caller, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", edge.HTTPAddr())
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	in, response := bufio.NewReader(conn), make([]byte, 4<<10)
	return oneAtATime(func(_ int, body []byte) []byte {
		const format = "POST /v1/characters:trade HTTP/1.1\r\nHost: %s\r\nUser-Agent: meter\r\nAccept: */*\r\n" +
			"Content-Type: application/json\r\nIdempotency-Key: %s\r\nContent-Length: %d\r\n\r\n%s"
		return fmt.Appendf(nil, format, edge.HTTPAddr(), newRequestKey(), len(body), body)
	}, func(request []byte) ([]byte, error) {
		if _, err := conn.Write(request); err != nil {
			return nil, err
		}
		length, err := readContentLength(in)
		if err != nil {
			return nil, err
		}
		n, err := io.ReadFull(in, response[:min(length, len(response))])
		return response[:n], err
	}), nil
}

// readContentLength reads the header of an HTTP response.
func readContentLength(in *bufio.Reader) (length int, _ error) {
	for {
		line, err := in.ReadSlice('\n')
		if err != nil || len(line) <= len("\r\n") {
			return length, err
		}
		if value, ok := bytes.CutPrefix(line, []byte("Content-Length: ")); ok {
			length, _ = strconv.Atoi(string(bytes.TrimSpace(value))) // without a length, the response lacks its mark
		}
	}
}

// oneAtATime returns a caller that wraps the JSON of each trade with format, and sends that with exchange.
func oneAtATime(format func(i int, body []byte) []byte, exchange func(request []byte) (response []byte, _ error)) caller {
	return func(n int) (func() error, error) {
		body, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(tradeRequest())
		body = bytes.ReplaceAll(body, []byte(" "), nil) // the library adds spaces at random
		requests := make([][]byte, n)
		for i := range requests {
			requests[i] = format(i, body)
		}
		return func() error {
			for _, request := range requests {
				response, err := exchange(request)
				if err != nil || !bytes.Contains(response, tradeMark) {
					return errors.Join(err, fmt.Errorf("the response is %q", response))
				}
			}
			return nil
		}, err
	}
}

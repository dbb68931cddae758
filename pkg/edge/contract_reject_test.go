package edge_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// carrier sends batches and malformed bytes over one protocol.
type carrier struct {
	name string
	// batch sends a batch. The status is nil if it was accepted.
	batch func(s *running, b func(frame.Codec) *edgev1.BatchRequest) (*edgev1.BatchResponse, *status.Status, error)
	// raw sends arbitrary bytes instead of a batch. It is nil for gRPC, which does its own framing.
	raw func(s *running, data []byte) (*status.Status, error)
}

func carriers(t *testing.T) []carrier {
	post := func(codec frame.Codec) carrier {
		contentType := map[frame.Codec]string{frame.JSON: "application/json", frame.Proto: "application/x-protobuf"}[codec]
		send := func(s *running, data []byte) (*edgev1.BatchResponse, *status.Status, error) {
			res, text, err := s.send(t.Context(), http.MethodPost, edge.BatchPath, string(data), ask{}, "Content-Type", contentType) //nolint:bodyclose // send has already closed the body
			if err != nil {
				return nil, nil, err
			}
			if res.StatusCode != http.StatusOK {
				st, err := statusIn(text)
				return nil, st, err
			}
			out, err := codec.Response(text)
			return out, nil, err
		}
		return carrier{
			name: "HTTP " + codec.String(),
			batch: func(s *running, b func(frame.Codec) *edgev1.BatchRequest) (*edgev1.BatchResponse, *status.Status, error) {
				data, err := codec.Marshal(b(codec))
				if err != nil {
					return nil, nil, err
				}
				return send(s, data)
			},
			raw: func(s *running, data []byte) (*status.Status, error) {
				_, st, err := send(s, data)
				return st, err
			},
		}
	}
	socket := func(codec frame.Codec) carrier {
		receive := func(ws *socket) (*edgev1.BatchResponse, *status.Status, error) {
			f, err := ws.try()
			if err != nil {
				return nil, nil, err
			}
			if st := f.GetResponse().GetError(); st != nil {
				return nil, status.FromProto(st), nil
			}
			return f.GetBatch(), nil, nil
		}
		return carrier{
			name: "WebSocket " + codec.String(),
			batch: func(s *running, b func(frame.Codec) *edgev1.BatchRequest) (*edgev1.BatchResponse, *status.Status, error) {
				ws := s.socket(codec)
				request := b(codec)
				request.RequestId = "1"
				ws.send(&edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Batch{Batch: request}})
				return receive(ws)
			},
			raw: func(s *running, data []byte) (*status.Status, error) {
				ws := s.socket(codec)
				ws.sendRaw(data)
				_, st, err := receive(ws)
				if err == nil { // the connection must still be usable
					ws.send(request(envelope(t, codec, "2", readPlayer, &rpgv1.ReadPlayerRequest{Id: "p"})))
					if a := ws.answer(); a.GetError() != nil {
						return nil, fmt.Errorf("after that: %v", a)
					}
				}
				return st, err
			},
		}
	}
	return []carrier{post(frame.JSON), post(frame.Proto), socket(frame.JSON), socket(frame.Proto), {
		name: "gRPC",
		batch: func(s *running, b func(frame.Codec) *edgev1.BatchRequest) (*edgev1.BatchResponse, *status.Status, error) {
			out, err := edgev1.NewBatchServiceClient(s.conn()).Batch(t.Context(), b(frame.Proto))
			if err != nil {
				return nil, status.Convert(err), nil
			}
			return out, nil, nil
		},
	}}
}

// On every protocol, an invalid batch is rejected as a whole, and a nested batch fails only its
// item.
func TestContractInvalidBatches(t *testing.T) {
	ran := make(chan string, 100)
	s := start(t, edge.Config{MaxBatchItems: 3}, &fake{read: func(_ context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		ran <- in.GetId()
		return &rpgv1.Player{Id: in.GetId()}, nil
	}})
	of := func(mode edgev1.BatchRequest_Mode, n int) func(frame.Codec) *edgev1.BatchRequest {
		return func(codec frame.Codec) *edgev1.BatchRequest {
			return reads(t, codec, mode, strings.Split(strings.Repeat("p", n), "")[:n]...)
		}
	}
	const ordered = edgev1.BatchRequest_ORDERED
	for name, c := range map[string]struct {
		batch  func(frame.Codec) *edgev1.BatchRequest
		code   codes.Code
		reason string
	}{
		"no items":       {of(ordered, 0), codes.InvalidArgument, "INVALID_ARGUMENT"},
		"no mode":        {of(edgev1.BatchRequest_MODE_UNSPECIFIED, 1), codes.InvalidArgument, "INVALID_ARGUMENT"},
		"no such mode":   {of(7, 1), codes.InvalidArgument, "INVALID_ARGUMENT"},
		"too many items": {of(ordered, 4), codes.ResourceExhausted, errreason.TooLarge},
		"order at once": {func(codec frame.Codec) *edgev1.BatchRequest {
			b := of(ordered, 2)(codec)
			b.MaxParallel = 2
			return b
		}, codes.InvalidArgument, "INVALID_ARGUMENT"},
		"long id": {func(codec frame.Codec) *edgev1.BatchRequest {
			b := of(ordered, 1)(codec)
			b.Items[0].RequestId = strings.Repeat("x", 200)
			return b
		}, codes.InvalidArgument, ""},
		"nested": {func(codec frame.Codec) *edgev1.BatchRequest {
			b := of(ordered, 1)(codec)
			b.Items = append([]*edgev1.Envelope{envelope(t, codec, "9", edgev1.BatchService_Batch_FullMethodName, of(ordered, 1)(frame.Proto))}, b.Items...)
			return b
		}, codes.InvalidArgument, ""},
		"unknown method": {func(codec frame.Codec) *edgev1.BatchRequest {
			b := of(ordered, 1)(codec)
			b.Items[0].Method = "nobody.v1.Service/Do"
			return b
		}, codes.Unimplemented, ""},
	} {
		for _, w := range carriers(t) {
			t.Run(name+"/"+w.name, func(t *testing.T) {
				out, st, err := w.batch(s, c.batch)
				if err != nil {
					t.Fatal(err)
				}
				if c.reason == "" { // only the item fails; the others run
					if st != nil || codes.Code(out.GetResults()[0].GetError().GetCode()) != c.code { //nolint:gosec // the value is too small to overflow
						t.Fatalf("%v %v", st, out)
					}
					for _, r := range out.GetResults()[1:] {
						<-ran
						if r.GetError() != nil {
							t.Errorf("%v", r)
						}
					}
					return
				}
				if (told{status: st}).info().GetReason() != c.reason || st.Code() != c.code {
					t.Errorf("%v %v", st, out)
				}
				if len(ran) > 0 {
					t.Error("an item ran")
				}
			})
		}
	}
}

// A malformed request receives an error and does not affect other requests.
func TestContractUndecodable(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	for name, data := range map[string]string{
		"bytes": "\xff\xff\xff", "half": `{"batch":{"mode":`, "a number": `7`, "a list": `[]`, "nothing known": `{"batsh":{}}`,
	} {
		for _, w := range carriers(t) {
			if w.raw == nil {
				continue
			}
			t.Run(name+"/"+w.name, func(t *testing.T) {
				st, err := w.raw(s, []byte(data))
				if err != nil || st.Code() != codes.InvalidArgument || (told{status: st}).info() == nil {
					t.Errorf("%v %v", st, err)
				}
			})
		}
	}
}

// An oversized request is rejected before decoding, on every protocol.
func TestContractTooLarge(t *testing.T) {
	s := start(t, edge.Config{MaxRequestBytes: 4096}, &fake{create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		t.Error("it ran")
		return nil, txn.Errorf(errcode.Internal, "no")
	}})
	name := strings.Repeat("x", 8000)
	a := ask{method: rpgv1.RpgService_CreatePlayer_FullMethodName, bodyFor: `{"player":{"username":"` + name + `"}}`}
	a.body = append([]byte{0x0a, 0xc3, 0x3e, 0x12, 0xc0, 0x3e}, name...) // player.username
	for _, w := range ways() {
		t.Run(w.name, func(t *testing.T) {
			got, err := w.ask(t.Context(), s, a)
			if strings.HasPrefix(w.name, "WebSocket") { // the edge closes the connection, because it cannot find the next frame
				if websocket.CloseStatus(err) != websocket.StatusMessageTooBig {
					t.Errorf("%v %v", got.status, err)
				}
				return
			}
			if err != nil || got.code() != codes.ResourceExhausted || got.retry() {
				t.Errorf("%v %v", got.status, err)
			}
			if strings.HasPrefix(w.name, "HTTP") && got.info().GetReason() != errreason.TooLarge {
				t.Errorf("%v", got.info())
			}
		})
	}
}

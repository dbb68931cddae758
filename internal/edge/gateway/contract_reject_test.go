package gateway_test

import (
	"context"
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
)

// A malformed frame receives an error and does not affect other requests.
func TestContractUndecodable(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	bothCodecs(t, func(t *testing.T, codec frame.Codec) {
		ws := s.socket(codec)
		for _, data := range []string{"\xff\xff\xff", `{"requests":[{"method":`, `7`, `[]`, `{"batsh":{}}`} {
			ws.sendRaw([]byte(data))
			if st := status.FromProto(ws.answer().GetError()); st.Code() != codes.InvalidArgument || (told{status: st}).info() == nil {
				t.Errorf("%q: %v", data, st)
			}
			ws.send(read(t, codec, "2", "p"))
			if a := ws.answer(); a.GetError() != nil {
				t.Errorf("after %q: %v", data, a)
			}
		}
	})
}

// An oversized request is rejected before decoding, on every protocol.
func TestContractTooLarge(t *testing.T) {
	s := start(t, edge.Config{MaxRequestBytes: 4096},
		&fake{create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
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

package gateway_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// nginxHeaderBytes is the size of the headers that nginx accepts by default. gRPC's clients accept twice as much.
const nginxHeaderBytes = 4 << 10

func TestLongErrorFitsIntoHeaders(t *testing.T) {
	text := "start " + strings.Repeat("語", 1000) + " remedy"
	crowded := txn.Errorf(errcode.Unavailable, "%s", text).With(errdetail.TxnID, txn.NewID().String())
	for i := range 60 {
		crowded = crowded.With(fmt.Sprint("a", i), strings.Repeat("x", i*i))
	}
	foreign, _ := status.New(codes.InvalidArgument, text).WithDetails(&errdetails.DebugInfo{Detail: text}, &errdetails.Help{})
	errs := map[string]error{
		"message": txn.Errorf(errcode.FailedPrecondition, "%s", text).With(errdetail.Key, "brock").With(errdetail.TxnID, "1"),
		"details": crowded,
		"unknown": crowded.With(errdetail.Outcome, errdetail.OutcomeUnknown),
		"kept":    crowded.With(errdetail.Kept, strings.Repeat("1,", 2000)),
		"plan":    crowded.With("plan", "free"), // an application's detail, and no explanation
		"foreign": foreign.Err(),
		"retry":   retryIn(t, time.Minute),
	}
	s := start(t, edge.Config{}, &fake{read: func(_ context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		return nil, errs[in.GetId()]
	}})
	conn, err := grpc.NewClient(s.GRPCAddr(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithMaxHeaderListSize(nginxHeaderBytes))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	summary := func(st *status.Status) string {
		wait, _ := outcome.RetryDelay(st)
		info := outcome.Info(st)
		return fmt.Sprint(st.Code(), wait, info.GetReason(), info.GetMetadata()[errdetail.TxnID], info.GetMetadata()[errdetail.Key],
			outcome.IsUnknown(st), outcome.IsFinal(st), outcome.IsRecorded(st), len(st.Details()) > 1,
			strings.HasPrefix(st.Message(), "start 語語語"), strings.HasSuffix(st.Message(), "語語語 remedy"))
	}
	for name, cause := range errs {
		_, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: name})
		if got, want := summary(status.Convert(err)), summary(rpcstatus.Of(cause)); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
		web := s.postRaw(readPlayerPath, "application/grpc-web+json", framed(`{"id":"`+name+`"}`))
		var header strings.Builder
		_ = web.Header.Write(&header)
		if header.Len() > nginxHeaderBytes || web.Header.Get("Grpc-Status-Details-Bin") == "" {
			t.Errorf("%s: gRPC-Web has %d bytes of headers: %.500s", name, header.Len(), &header)
		}
	}
	if a := s.do(http.MethodGet, "/v1/players/message", ""); a.Status.Message != text {
		t.Errorf("an error in a body is shortened to %d bytes", len(a.Status.Message))
	}
	err = conn.Invoke(t.Context(), "/no.Service/"+strings.Repeat("x", 8000), &rpgv1.Player{}, &rpgv1.Player{})
	if status.Code(err) != codes.Unimplemented {
		t.Errorf("a method with a long name: %.200v", err)
	}
}

func TestResponseNamesFewReadsAndItsWrite(t *testing.T) {
	var write txn.ID
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
		h.set("p", 1)
		for range 200 {
			if err := h.do(ctx, rpgv1.PlayerRead("p")); err != nil {
				return err
			}
		}
		result, err := h.runner.Run(ctx, touch("p").Step)
		if err == nil {
			write = result.ID
		}
		return err
	})
	md, err := h.call(t.Context())
	<-h.ended
	if ids := md.Get(edge.TxnIDKey); err != nil || len(ids) != 11 || ids[10] != write.String() {
		t.Errorf("got %d ids and %v; want 10 reads and the write", len(ids), err)
	}
}

func TestWriteWhoseResponseCannotBeEncodedMayHaveTakenEffect(t *testing.T) {
	s := start(t, edge.Config{}, &fake{create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		return &rpgv1.Player{Id: "\xff"}, nil
	}})
	if _, err := s.client().CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{}); !outcome.IsUnknown(status.Convert(err)) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

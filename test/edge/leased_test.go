package edge

import (
	"fmt"
	"io"
	"net/http"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// getCharacter reads c1 over HTTP, and describes the response.
func getCharacter(t *testing.T, n *node.Node, ifNoneMatch string) (code int, etag, body string, leased bool) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+n.HTTPAddr()+"/v1/characters/c1", nil)
	if err != nil {
		t.Fatal(err)
	}
	if ifNoneMatch != "" {
		request.Header.Set("If-None-Match", ifNoneMatch)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	raw, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, response.Header.Get("Etag"), string(raw), response.Header.Get(edge.TxnIDKey) == ""
}

// logSize returns the number of records in the topics that a transaction on a character can write to.
func logSize(w *rpgtest.Platform, t *testing.T) (records int64) {
	t.Helper()
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topics, err := admin.Topics(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var partitions []logrecord.TopicPartition
	names := w.Config.Names()
	for _, topic := range []string{
		names.JournalTopic(), names.ResponseTopic(),
		names.ProcessTopic("character"), names.StateTopic("character"), names.StorageTopic("character"),
	} {
		partitions = append(partitions, logrecord.Partitions(topic, int32(topics[topic]))...)
	}
	ends, err := admin.EndOffsets(t.Context(), partitions)
	if err != nil {
		t.Fatal(err)
	}
	for _, end := range ends {
		records += end
	}
	return records
}

// errorWithoutID returns the reason and the details of an error, with its message in place of its transaction's ID.
func errorWithoutID(err error) *errdetails.ErrorInfo {
	info := outcome.Info(status.Convert(err))
	if info.GetMetadata() != nil {
		info.Metadata[errdetail.TxnID] = err.Error()
	}
	return info
}

func TestReadOfCachedInstanceWritesNothing(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	owner, stop := w.Start(t, node.AllRoles())
	defer stop()
	remote, stopRemote := w.Start(t, node.Roles{Edge: true})
	defer stopRemote()
	off := w.Config
	off.File = proto.CloneOf(off.File)
	off.Edge.LeasedReads = new(false)
	unleased, stopUnleased := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: off, Roles: node.Roles{Edge: true},
	})
	defer stopUnleased()
	rpgtest.CreateCharacters(t, rpgtest.Client(t, owner), 100, "c1")

	_, wantTag, wantBody, leased := getCharacter(t, unleased, "")
	if leased || wantTag == "" {
		t.Fatalf("with leased_reads off: leased %v, tag %q, body %s", leased, wantTag, wantBody)
	}
	_, err := rpgtest.Client(t, unleased).ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "nobody"})
	wantMissing := errorWithoutID(err)
	for name, n := range map[string]*node.Node{"the owner's edge": owner, "another edge": remote} {
		shared, err := edgeclient.New(edgeclient.Config{Addrs: []string{n.GRPCAddr()}})
		if err != nil {
			t.Fatal(err)
		}
		defer shared.Close()
		// A round can meet a checkpoint, or a lease that has yet to be renewed. A read that wrote would spoil every round.
		testkit.Eventually(t, "reads at "+name+" leave the log as it is", func() error {
			before, transactions := logSize(w, t), 0
			for ifNoneMatch, wantCode := range map[string]int{"": http.StatusOK, wantTag: http.StatusNotModified} {
				code, tag, body, leased := getCharacter(t, n, ifNoneMatch)
				if code != wantCode || tag != wantTag || code == http.StatusOK && body != wantBody {
					t.Fatalf("%s: got %d, %s, %s; want %d, %s, %s", name, code, tag, body, wantCode, wantTag, wantBody)
				}
				if !leased {
					transactions++
				}
			}
			for _, c := range []rpgv1.RpgServiceClient{rpgtest.Client(t, n), rpgv1.NewRpgServiceClient(shared)} {
				var header metadata.MD
				got, err := c.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "c1"}, grpc.Header(&header))
				if err != nil || got.GetId() != "c1" {
					t.Fatalf("%s: %v, %v", name, got, err)
				}
				transactions += len(header.Get(edge.TxnIDKey))
			}
			_, err := rpgtest.Client(t, n).ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "nobody"})
			if !proto.Equal(errorWithoutID(err), wantMissing) {
				t.Fatalf("%s: a missing instance gives %v, want %v", name, errorWithoutID(err), wantMissing)
			}
			if written := logSize(w, t) - before; written > 0 || transactions > 0 {
				return fmt.Errorf("%d records were written, and %d transactions have run", written, transactions)
			}
			return nil
		})
	}
}

package peers

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestNoteKeepsBusiestCallersAndMethodsThatFit(t *testing.T) {
	data := Callers(func(limit int) *adminv1.ListCallersResponse {
		traffic := &adminv1.EdgeTraffic{Durations: slices.Repeat([]uint64{math.MaxUint32}, 37)}
		note := &adminv1.ListCallersResponse{Edges: []*adminv1.EdgeTraffic{traffic}}
		for i := range limit {
			note.Callers = append(note.Callers, &adminv1.CallerUse{Caller: fmt.Sprintf("user:%032d", i)})
		}
		for i := range 100 {
			traffic.Methods = append(traffic.Methods, &adminv1.MethodTraffic{Name: fmt.Sprint("ShopService.Method", i), Requests: 1})
		}
		return note
	}).encode()
	note := &adminv1.ListCallersResponse{}
	if err := proto.Unmarshal(data, note); err != nil || len(data) > cluster.MaxNote {
		t.Fatalf("the note has %d bytes, %v; want at most %d", len(data), err, cluster.MaxNote)
	}
	methods := note.GetEdges()[0].GetMethods()
	if len(note.GetCallers()) < 5 || len(methods) < 5 || methods[0].GetName() != "ShopService.Method0" {
		t.Errorf("the note is %v, want the first five callers and methods", note)
	}
}

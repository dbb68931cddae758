package reads

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Whatever is read for an outsider can show in the time, the price or the error of its request.
func TestOutsiderReadsNothingOfTenantThatTheKeyNames(t *testing.T) {
	rules, err := access.NewRules(guarded.NewRank(nil))
	if err != nil {
		t.Fatal(err)
	}
	titles := map[string]string{"ann/north": "leader", "bea/north": "scout", "eve/north": ""}
	var asked []string
	reader := NewReader(ReaderConfig{Local: func(_ context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
		asked = append(asked, r.Keys...)
		title, exists := titles[r.Keys[0]]
		if !exists {
			return []tunnel.Answer{{}}, nil
		}
		value, err := proto.Marshal(&guarded.Rank{Id: r.Keys[0], Title: title})
		return []tunnel.Answer{{Instance: &rkcyv1.Instance{Version: 1, Value: value}}}, err
	}})
	service := New(Config{Reader: reader, Rules: rules, Types: map[string]string{guarded.RankConcern: "golden.guarded.Rank"}})
	for _, c := range []struct {
		user, key string
		found     bool
		asked     []string
	}{
		{"mallory", "ann/north", false, []string{"mallory/north"}},
		{"mallory", "nobody/north", false, []string{"mallory/north"}},
		{"bea", "ann/north", true, []string{"bea/north", "ann/north", "bea/north"}},
		{"bea", "nobody/north", false, []string{"bea/north", "nobody/north"}},
		{"eve", "eve/north", true, []string{"eve/north", "eve/north", "eve/north"}}, // one's own needs no role
	} {
		asked = nil
		ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:" + c.user, Name: c.user, EndUser: true})
		_, _, err := service.ReadDirectly(ctx, txn.Step{Concern: guarded.RankConcern, Key: c.key})
		if (err == nil) != c.found || err != nil && txn.CodeOf(err) != errcode.NotFound || !slices.Equal(asked, c.asked) {
			t.Errorf("%s reads %s: %v, after reads of %v; want those of %v", c.user, c.key, err, asked, c.asked)
		}
	}
}

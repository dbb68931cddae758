package httprule_test

import (
	"net/url"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
)

// withoutRules is a method that has no HTTP rules.
type withoutRules struct{ protoreflect.MethodDescriptor }

func (withoutRules) Options() protoreflect.ProtoMessage { return &descriptorpb.MethodOptions{} }

func TestMaskOmitsKeyThatIsNotInPath(t *testing.T) {
	mask := httprule.MaskOf(withoutRules{rpgv1.File_rpg_v1_edge_proto.Services().ByName("RpgService").Methods().ByName("UpdatePlayer")})
	const player = `{"id":"p","active":false}`
	for field, body := range map[string]string{"player": player, "*": `{"player":` + player + `}`} {
		in, rule := &rpgv1.UpdatePlayerRequest{}, &httprule.Rule{Verb: "PATCH", Body: field}
		err := rule.Read(in, httprule.Received{
			URL: &url.URL{Path: "/v1/players"}, Body: []byte(body), Unmarshal: protojson.Unmarshal,
		}, mask)
		if err != nil || in.GetPlayer().GetId() != "p" || !slices.Equal(in.GetUpdateMask().GetPaths(), []string{"active"}) {
			t.Errorf("body %q: got %v, %v; want the mask active", field, in, err)
		}
	}
}

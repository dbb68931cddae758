package edgecmd_test

import (
	"encoding/json"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

func TestExplanationIsPrintedAsTextOrJSON(t *testing.T) {
	const text = "transaction of one command\nwould commit; it was rolled back\n"
	explained, err := status.New(codes.Aborted, text).WithDetails(&errdetails.ErrorInfo{Reason: errreason.Explained})
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, rpg())
	s.answer = func(string, proto.Message) (proto.Message, error) { return nil, explained.Err() }
	if o := s.run(t, rpg(), "delete", "player", "id=p"); o.code != 0 || o.out != text {
		t.Errorf("got %+v, want %q", o, text)
	}
	var got map[string]string
	if o := s.run(t, rpg(), "delete", "player", "id=p", "--json"); o.code != 0 ||
		json.Unmarshal([]byte(o.out), &got) != nil || got["explanation"] != text {
		t.Errorf("got %+v, want JSON with the explanation %q", o, text)
	}
}

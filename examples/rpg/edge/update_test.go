package edge_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// send sends an HTTP request and returns the status code and body of the response.
func send(t *testing.T, verb, url, body string) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), verb, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(res.Body)
	if err != nil || res.Body.Close() != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(text)
}

// On every transport, a partial JSON update changes exactly the fields that it names, including
// fields set to zero. Sibling fields in a nested message are preserved.
func TestUpdateChangesOnlyNamedFields(t *testing.T) {
	const fields = `"id":"rich","currency":{"gold":7},"active":false`
	envelope := fmt.Sprintf(`{"request_id":"1","method":"rpg.v1.RpgService/UpdateCharacter","body":{"character":{%s}}}`, fields)
	for name, update := range map[string]func(t *testing.T, url string) (int, string){
		"PATCH": func(t *testing.T, url string) (int, string) {
			return send(t, http.MethodPatch, url+"/v1/characters/rich", `{"currency":{"gold":7},"active":false}`)
		},
		"PATCH with the id": func(t *testing.T, url string) (int, string) {
			return send(t, http.MethodPatch, url+"/v1/characters/rich", "{"+fields+"}")
		},
		"POST": func(t *testing.T, url string) (int, string) {
			return send(t, http.MethodPost, url+"/v1/character/update", "{"+fields+"}")
		},
		"POST with an empty message": func(t *testing.T, url string) (int, string) {
			code, answer := send(t, http.MethodPost, url+"/v1/character/update", `{"id":"rich","currency":{},"active":false}`)
			if code != http.StatusOK {
				return code, answer
			}
			return send(t, http.MethodPost, url+"/v1/character/update?update_mask=currency.gold", `{"id":"rich","currency":{"gold":7}}`)
		},
		"WebSocket": func(t *testing.T, url string) (int, string) {
			//nolint:bodyclose // by the library
			ws, _, err := websocket.Dial(t.Context(), url+"/v1/ws",
				&websocket.DialOptions{Subprotocols: []string{"rkcy.edge.v1.json"}})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = ws.CloseNow() }()
			if err := ws.Write(t.Context(), websocket.MessageText, []byte(`{"requests":[`+envelope+`]}`)); err != nil {
				t.Fatal(err)
			}
			_, answer, err := ws.Read(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			return http.StatusOK, string(answer)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := tavern(t)
			before := &rpgv1.Character{
				Id: "rich", PlayerId: "anna", Fullname: "Rich", Active: true, Currency: &rpgv1.Currency{Gold: 1, Faction_0: 50},
				Items: []*rpgv1.Item{{Id: "ring"}},
			}
			r.Put(before)
			code, answer := update(t, serve(t, r).URL())
			want := proto.CloneOf(before)
			want.Active, want.Currency.Gold = false, 7
			if got := r.Instance(rpgv1.CharacterConcern, "rich"); code != http.StatusOK || !proto.Equal(got, want) {
				t.Errorf("%d %s\ngot  %v\nwant %v", code, answer, got, want)
			}
		})
	}
}

// A username is reserved in all its spellings, and its owner may change the spelling.
func TestUsernamesAreNormalized(t *testing.T) {
	game := rpgv1.NewRpgServiceClient(serve(t, tavern(t)).GRPC())
	create := func(name string) error {
		_, err := game.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "of " + name, Username: name}})
		return err
	}
	if err := create("Zo\u00e9"); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"zo\u00e9", "ZO\u00c9 ", "Zoe\u0301"} {
		if err := create(name); status.Code(err) != codes.AlreadyExists {
			t.Errorf("%+q: %v", name, err)
		}
	}
	got, err := game.UpdatePlayer(t.Context(), &rpgv1.UpdatePlayerRequest{
		Player: &rpgv1.Player{Id: "of Zo\u00e9", Username: "ZO\u00c9"}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"username"}},
	})
	if err != nil || got.GetUsername() != "ZO\u00c9" {
		t.Errorf("%v, %v", got, err)
	}
}

// Protobuf cannot distinguish a zero field from an omitted one, so an update without a mask is
// rejected on every transport.
func TestUpdateWithoutMask(t *testing.T) {
	r := tavern(t)
	before := r.Instance(rpgv1.CharacterConcern, "brock")
	e := serve(t, r)
	for name, conn := range map[string]grpc.ClientConnInterface{"gRPC": e.GRPC(), "WebSocket": e.WebSocket()} {
		_, err := rpgv1.NewRpgServiceClient(conn).UpdateCharacter(t.Context(), &rpgv1.UpdateCharacterRequest{
			Character: &rpgv1.Character{Id: "brock", Currency: &rpgv1.Currency{Faction_0: 7}},
		})
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "update_mask") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if after := r.Instance(rpgv1.CharacterConcern, "brock"); !proto.Equal(before, after) {
		t.Errorf("brock was %v and is %v", before, after)
	}
}

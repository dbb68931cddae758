package edge_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// inn is a minimal service. A real one would run transactions.
type inn struct {
	rpgv1.UnimplementedRpgServiceServer
}

func (inn) ReadCharacter(_ context.Context, in *rpgv1.ReadCharacterRequest) (*rpgv1.Character, error) {
	if in.GetId() != "brock" {
		return nil, txn.Errorf(errcode.NotFound, "nobody here is %q", in.GetId())
	}
	return &rpgv1.Character{Id: "brock", Fullname: "Brock the Bold"}, nil
}

// Serve a gRPC service and call it over HTTP.
func ExampleNew() {
	server, err := edge.New(edge.Config{}, edge.Service{ // listens on free ports
		Register: func(r grpc.ServiceRegistrar) { rpgv1.RegisterRpgServiceServer(r, inn{}) },
	})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	<-server.Ready()

	for _, id := range []string{"brock", "thora"} {
		res, err := http.Get("http://" + server.HTTPAddr() + "/v1/characters/" + id)
		if err != nil {
			log.Fatal(err)
		}
		var answer struct{ Fullname, Message string }
		err = json.NewDecoder(res.Body).Decode(&answer)
		_ = res.Body.Close()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(res.StatusCode, answer.Fullname+answer.Message)
	}
	http.DefaultClient.CloseIdleConnections()
	stop() // the server finishes the requests that it has accepted
	if err := <-done; err != nil {
		log.Fatal(err)
	}
	// Output:
	// 200 Brock the Bold
	// 404 nobody here is "thora"
}

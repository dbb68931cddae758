package cluster_test

import (
	"fmt"
	"log"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
)

// An edge and a processor discover each other.
func Example() {
	edge, err := cluster.Open(cluster.Config{Label: "rpg.dev", Role: "edge", ReplicaSets: []string{"edge/default"}})
	if err != nil {
		log.Fatal(err)
	}
	defer edge.Close()
	processor, err := cluster.Open(cluster.Config{
		Label: "rpg.dev", Role: "process", ReplicaSets: []string{"process/default"}, Join: []string{edge.Self().Addr},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer processor.Close()

	fmt.Println(len(processor.Nodes()), "nodes")
	for _, n := range processor.ReplicaSet("edge/default") {
		fmt.Println(n.Role, n.ID == edge.Self().ID)
	}
	// Ownership reaches other nodes asynchronously, so their view may be stale.
	processor.Own(map[string][]int32{"rkcy.rpg.dev.character.process.0001": {0, 3}})
	owner, _, ok := processor.Owner("rkcy.rpg.dev.character.process.0001", 3)
	fmt.Println(owner.Role, ok)
	// Output:
	// 2 nodes
	// edge true
	// process true
}

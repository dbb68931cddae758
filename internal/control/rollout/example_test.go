package rollout_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
)

func ExampleParse() {
	cfg, err := platformfile.Parse([]byte(`
name: bank
concerns:
  - {name: account, partitions: 8}
storage:
  targets: [{name: main}]
`), "platform.yaml")
	fmt.Println(cfg.GetEnvironment(), cfg.GetConcerns()[0].GetRetention().GetStorage(), cfg.GetProcessor().GetCacheBytes(), err)
	// Output:
	// dev 7d 256MiB <nil>
}

// All errors are reported together, with their positions.
func ExampleParse_errors() {
	_, err := platformfile.Parse([]byte(`name: Bank
concerns:
  - {name: account, partitions: 0.5}
  - {name: account}
`), "platform.yaml")
	fmt.Println(err)
	// Output:
	// platform.yaml:1: name: "Bank" is not valid; expected 1 to 30 lower-case letters, digits and hyphens, a letter first
	// platform.yaml:3: concerns[0].partitions: 0.5 is not a whole number of type int32
	// platform.yaml:4: concerns[1].name: "account" is already the name of concerns[0]
}

func ExampleRouter() {
	cfg, err := platformfile.Parse([]byte("name: bank\nconcerns: [{name: account, partitions: 4}]\n"), "platform.yaml")
	if err != nil {
		fmt.Println(err)
		return
	}
	router := topology.NewRouter(cfg.Proto())
	for _, key := range []string{"alice", "bob"} {
		topic, partition, err := router.Route("account", key)
		fmt.Println(key, topic, partition, err)
	}
	// Output:
	// alice rkcy.bank.dev.account.process.0001 1 <nil>
	// bob rkcy.bank.dev.account.process.0001 2 <nil>
}

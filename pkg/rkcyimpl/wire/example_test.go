package wire_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func Example() {
	raw, plain := wire.AppendPlain(nil, &rkcyv1.Participant{Topic: "a", Partition: 3})
	fmt.Printf("%x %t\n", raw, plain)

	var heap wire.Heap
	decoded := (*rkcyv1.Participant)(nil).NewWire(&heap, raw, true).(*rkcyv1.Participant)
	fmt.Println(decoded.GetTopic(), decoded.GetPartition())

	_, plain = wire.AppendPlain(nil, &rkcyv1.Participant{Topic: "\x00"})
	fmt.Println(plain)
	// Output:
	// 0a01611003 true
	// a 3
	// false
}

package frame_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// Decode a JSON batch. The body is kept verbatim because its type is not known yet.
func ExampleCodec_Batch() {
	batch, err := frame.JSON.Batch([]byte(`{"mode": "ORDERED", "items": [
		{"method": "rpg.v1.RpgService/FundCharacter", "idempotency_key": "rent-may", "body": {"id": "c1", "currency": {"gold": 9007199254740993}}}
	]}`))
	if err != nil {
		fmt.Println(err)
		return
	}
	item := batch.GetItems()[0]
	fmt.Println(batch.GetMode(), item.GetMethod(), item.GetIdempotencyKey())
	fmt.Printf("%s\n", item.GetBody())

	_, err = frame.JSON.Batch([]byte(`{"mod": "ORDERED"}`))
	fmt.Println(err != nil)
	// Output:
	// ORDERED rpg.v1.RpgService/FundCharacter rent-may
	// {"id": "c1", "currency": {"gold": 9007199254740993}}
	// true
}

package admin

import (
	"encoding/json"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// addZeros adds the fields that JSON normally omits, such as 0, false and "", to tree, which is the JSON form of m.
func addZeros(tree any, m proto.Message) {
	var complete any
	text, _ := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(m) // it has a JSON form
	_ = json.Unmarshal(text, &complete)
	addMissing(tree, complete)
}

// addMissing never replaces a value, and so leaves masks as they are.
func addMissing(tree, complete any) {
	switch tree := tree.(type) {
	case map[string]any:
		members, _ := complete.(map[string]any)
		for name, value := range members {
			if present, ok := tree[name]; ok {
				addMissing(present, value)
			} else {
				tree[name] = value
			}
		}
	case []any:
		elements, _ := complete.([]any)
		for i := range min(len(tree), len(elements)) {
			addMissing(tree[i], elements[i])
		}
	}
}

package concerntest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// Text formats m deterministically as indented JSON with proto field names and a trailing newline.
// It formats nil as "nothing".
func Text(m proto.Message) string {
	if m == nil || !m.ProtoReflect().IsValid() {
		return "nothing\n"
	}
	raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return fmt.Sprintf("%v\n", err)
	}
	var out bytes.Buffer
	if err := json.Indent(&out, raw, "", "  "); err != nil {
		return fmt.Sprintf("%v\n", err)
	}
	return out.String() + "\n"
}

// difference returns a unified diff of a and b.
func difference(nameA, a, nameB, b string) string {
	lines := strings.SplitAfter(string(diff.Diff(nameA, []byte(a), nameB, []byte(b))), "\n")
	var out strings.Builder
	for _, l := range lines {
		if strings.HasPrefix(l, "diff ") || strings.HasPrefix(l, "@@") || l == "" {
			continue
		}
		out.WriteString("    " + l)
	}
	return out.String()
}

func indent(text string) string {
	return "    " + strings.ReplaceAll(strings.TrimSuffix(text, "\n"), "\n", "\n    ") + "\n"
}

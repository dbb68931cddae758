package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/jsonfield"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// seed is one request of a seed file.
type seed struct {
	at      string // file:line
	method  protoreflect.MethodDescriptor
	request *dynamicpb.Message
}

// readSeeds parses a whole seed file, so that an invalid line is reported before any request is
// sent.
func readSeeds(app node.Application, file string) ([]seed, error) {
	if file == "" {
		return nil, nil
	}
	service := app.MainService().Descriptor
	if service == nil {
		return nil, usagef("--seed-file: %s has no service with a descriptor; set Descriptor in Application.Services", app.Name)
	}
	data, err := os.ReadFile(file) //nolint:gosec // the user chose the file
	if err != nil {
		return nil, usagef("--seed-file: %w", err)
	}
	var seeds []seed
	lines := bufio.NewScanner(bytes.NewReader(data))
	lines.Buffer(nil, len(data)+1)
	for n := 1; lines.Scan(); n++ {
		line := bytes.TrimSpace(lines.Bytes())
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		s := seed{at: fmt.Sprintf("%s:%d", file, n)}
		var raw struct {
			RPC     string          `json:"rpc"`
			Request json.RawMessage `json:"request"`
		}
		d := json.NewDecoder(bytes.NewReader(line))
		d.DisallowUnknownFields()
		if err := d.Decode(&raw); err != nil {
			return nil, usagef("%s: want {\"rpc\":…,\"request\":{…}}: %w", s.at, err)
		}
		s.method = service.Methods().ByName(protoreflect.Name(raw.RPC))
		if s.method == nil {
			return nil, usagef("%s: %s has no rpc %q", s.at, service.FullName(), raw.RPC)
		}
		s.request = dynamicpb.NewMessage(s.method.Input())
		err := protojson.Unmarshal(raw.Request, s.request)
		if err == nil {
			err = jsonfield.CheckNumbers(raw.Request, s.method.Input())
		}
		if err != nil {
			return nil, usagef("%s: request of %s: %w", s.at, raw.RPC, err)
		}
		httprule.MaskOf(s.method).Fill(s.request, raw.Request)
		seeds = append(seeds, s)
	}
	return seeds, lines.Err()
}

// sendSeeds sends the requests in order. It ignores AlreadyExists errors, so that a process can be
// restarted with the same file.
func sendSeeds(ctx context.Context, app node.Application, addr string, seeds []seed) error {
	if len(seeds) == 0 {
		return nil
	}
	conn, err := edgecmd.Dial(edgecmd.Config{App: app.Name}, addr)
	if err != nil {
		return fmt.Errorf("seed file: %w", err)
	}
	defer func() { _ = conn.Close() }()
	for _, s := range seeds {
		err := conn.Invoke(ctx, fmt.Sprintf("/%s/%s", s.method.Parent().FullName(), s.method.Name()), s.request,
			dynamicpb.NewMessage(s.method.Output()))
		if st := status.Convert(err); err != nil && st.Code() != codes.AlreadyExists {
			return txn.Errorf(errcode.FailedPrecondition, "%s: %s was rejected: %v: %s", s.at, s.method.Name(), st.Code(), st.Message())
		}
	}
	return nil
}

package edgecmd

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestUnknownMethodHasHint(t *testing.T) {
	for message, want := range map[string]string{
		`"ledger.v1.LedgerService/CreateBank" is not a method of this edge`:  "restart the edge",
		`"rkcy.admin.v1.PlatformService/Pause" is not a method of this edge`: "the portal's gRPC address",
	} {
		if err := callError(status.Error(codes.Unimplemented, message), "127.0.0.1:9", &options{},
			Config{}); !strings.Contains(err.Error(), want) {
			t.Errorf("got %q, want a hint with %q", err, want)
		}
	}
}

package edgecmd_test

import (
	"testing"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestRefusalNamesTheFlagThatWouldAllowIt(t *testing.T) {
	service := (&adminv1.UpdateInstanceRequest{}).ProtoReflect().Descriptor().ParentFile().Services().ByName("PlatformService")
	fields := edgecmd.NewFields(&cobra.Command{Use: "update CONCERN KEY"}, service.Methods().ByName("UpdateInstance"),
		edgecmd.ReadComments())
	for message, want := range map[string]string{
		"overwrite_sensitive: set this option": "--overwrite-sensitive: set this option",
		"reason: a refund needs one":           "INVALID_ARGUMENT: reason: a refund needs one",
	} {
		if got := fields.NameSwitch(txn.Errorf(errcode.InvalidArgument, "%s", message)); got.Error() != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

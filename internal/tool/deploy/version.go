package deploy

import (
	"fmt"
	"runtime/debug"

	"github.com/spf13/cobra"
)

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version of Rocketcycle",
		Long: `Print the version of Rocketcycle from which this rkcy was built. In a project, "go tool rkcy" has
the version that go.mod requires. "rkcy status" shows which commit of the project is deployed.`,
		Example: "  go tool rkcy version",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			info, _ := debug.ReadBuildInfo()
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "rkcy", versionIn(info))
			return err
		},
	}
}

// versionIn describes the version of Rocketcycle in a program. info may be nil.
func versionIn(info *debug.BuildInfo) string {
	if info == nil {
		return "of an unknown version"
	}
	m := &info.Main
	for _, dependency := range info.Deps {
		if dependency.Path == modulePath {
			m = dependency
		}
	}
	if m.Replace != nil {
		return fmt.Sprintf("%s from %s, built with %s", m.Replace.Version, m.Replace.Path, info.GoVersion)
	}
	return fmt.Sprintf("%s, built with %s", m.Version, info.GoVersion)
}

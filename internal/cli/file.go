package cli

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// fileFlags select the platform file and override its keys.
type fileFlags struct {
	file string
	set  []string
	// kafka and postgres are the addresses of the brokers and of the primary database if an override other than the
	// two variables that LocalRun knows has set them. Loading the file fills them in.
	kafka, postgres string
}

func (f *fileFlags) add(cmd *cobra.Command, app node.Application) { f.addNamed(cmd, app, "") }

// addNamed is like add, but calls the platform file flag name instead of --file if name is not empty, for commands
// that use --file for another purpose.
func (f *fileFlags) addNamed(cmd *cobra.Command, app node.Application, name string) {
	flags := cmd.Flags()
	file := "YAML or JSON file with the platform's configuration"
	if app.PlatformFile != nil {
		file += " (default: the one built into " + app.Name + ")"
	}
	if name != "" {
		flags.StringVar(&f.file, name, "", file)
	} else {
		flags.StringVarP(&f.file, "file", "f", "", file)
	}
	flags.StringArrayVar(&f.set, "set", nil,
		"override a key of the platform file with `KEY=VALUE`, as in kafka.bootstrap=HOST:PORT (repeatable).\n"+
			"Each key also has a variable, such as "+platformfile.EnvKafkaBootstrap)
	_ = cmd.RegisterFlagCompletionFunc("set", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		keys := platformfile.Keys()
		for i := range keys {
			keys[i] += "="
		}
		return keys, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
	})
}

// namesServers reports whether the flags name a platform file or servers. The file must have been loaded.
func (f *fileFlags) namesServers() bool { return f.file+f.kafka+f.postgres != "" }

// load reads the platform file and applies the overrides from the environment and the flags. If no servers
// are specified and "run --embedded" is running in the working directory, the result points at that
// process's broker and database.
func (f *fileFlags) load(app node.Application) (platformfile.Config, error) {
	cfg, err := f.loadExplicit(app)
	if err == nil {
		f.useLocalRun(app, &cfg)
	}
	return cfg, err
}

// loadExplicit reads the platform file, applies the overrides from the environment and the flags, and adds
// the entries that follow from the application's code, such as the Concerns that index unique fields. Unlike
// fileFlags.load, it never falls back to the servers of a local "run --embedded".
func (f *fileFlags) loadExplicit(app node.Application) (platformfile.Config, error) {
	cfg, err := f.read(app)
	if err != nil {
		return cfg, err
	}
	if cfg.Origin("kafka.bootstrap") == platformfile.SetFlag {
		f.kafka = cfg.GetKafka().GetBootstrap()
	}
	if origin := cfg.PrimaryOrigin(); origin != "" && origin != platformfile.EnvPostgresDSN {
		f.postgres = cfg.Primary().GetDsn()
	}
	return app.Complete(cfg), nil
}

// checkConcerns verifies that the Concerns, schedules and sources in a platform file match the
// program, before the file is published. The read parameter is the error, if any, from loading the
// file; those problems are reported first. The rkcy tool defines no Concerns, so it skips the
// comparison.
func checkConcerns(app node.Application, cfg platformfile.Config, read error) error {
	errs, ok := errors.AsType[protofile.Faults](read)
	if len(app.Concerns) == 0 || read != nil && (!ok || cfg.File == nil) {
		return read
	}
	more, _ := errors.AsType[protofile.Faults](cfg.CheckConcerns(app.Name, app.ConcernNames()))
	calls, _ := errors.AsType[protofile.Faults](cfg.CheckCalls(gateway.CheckCall, app.JobNames()))
	if errs = slices.Concat(errs, more, calls); len(errs) > 0 {
		return errs
	}
	return nil
}

// read parses the platform file with the overrides. Those of --set come last, and so take precedence.
func (f *fileFlags) read(app node.Application) (platformfile.Config, error) {
	overrides := platformfile.FromEnvironment(os.Environ())
	for _, set := range f.set {
		key, value, _ := strings.Cut(set, "=")
		if value == "" { // an unset shell variable must not turn off TLS or authentication
			return platformfile.Config{}, usagef("--set: %q has no value; write KEY=VALUE, as in edge.admin_api=true", key)
		}
		overrides = append(overrides, platformfile.Override{Origin: platformfile.SetFlag, Key: key, Value: value})
	}
	for i := range overrides {
		overrides[i].Concerns = app.ConcernNames()
	}
	return f.parse(app, overrides)
}

func (f *fileFlags) parse(app node.Application, overrides []platformfile.Override) (platformfile.Config, error) {
	if f.file != "" {
		cfg, err := platformfile.Load(f.file, overrides...)
		if errors.Is(err, fs.ErrNotExist) {
			return cfg, usagef("platform file %s does not exist", f.file)
		}
		if _, ok := errors.AsType[*fs.PathError](err); ok {
			return cfg, usagef("%w", err)
		}
		return cfg, err
	}
	if app.PlatformFile == nil {
		return platformfile.Config{}, usagef("no platform file; specify one with --file")
	}
	return platformfile.Parse(app.PlatformFile, "built-in platform file", overrides...)
}

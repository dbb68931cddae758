package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// mode is one of several admin commands that share a command, such as "txn list" and "txn list --ended".
type mode struct {
	// flag selects the mode. It is empty for the first one, which is the default.
	flag string
	// cmd has the mode's flags, and runs it. It is not part of the command tree.
	cmd *cobra.Command
}

// mergeModes returns one command with the flags of all modes. It rejects a flag that the selected mode lacks, unless
// the parent command has that flag too.
func mergeModes(modes []mode) *cobra.Command {
	first := modes[0].cmd
	cmd := &cobra.Command{Use: first.Use, Short: first.Short, Args: first.Args, ValidArgsFunction: first.ValidArgsFunction}
	var long, examples, responses []string
	for _, m := range modes {
		with := ""
		if m.flag != "" {
			with = "with --" + m.flag + ": "
			cmd.Flags().Bool(m.flag, false, lowerFirst(m.cmd.Short))
			m.cmd.Long = "With --" + m.flag + ", " + lowerFirst(m.cmd.Long)
		}
		long, examples = append(long, m.cmd.Long), append(examples, m.cmd.Example)
		responses = append(responses, with+m.cmd.Annotations[responseAnnotation])
		m.cmd.Flags().VisitAll(func(own *pflag.Flag) {
			if shared := cmd.Flags().Lookup(own.Name); shared != nil {
				shared.Value = sharedValue{shared.Value, own.Value}
				if !strings.Contains(shared.Usage, own.Usage) {
					shared.Usage += ";\n" + with + own.Usage
				}
				return
			}
			shared := *own
			shared.Usage = with + own.Usage
			if shared.DefValue == "[]" && own.Value.Type() != "stringArray" { // pflag recognizes only its own types of empty lists
				shared.DefValue = ""
			}
			cmd.Flags().AddFlag(&shared)
			if complete, ok := m.cmd.GetFlagCompletionFunc(own.Name); ok {
				_ = cmd.RegisterFlagCompletionFunc(own.Name, complete)
			}
		})
	}
	cmd.Long, cmd.Example = strings.Join(long, "\n\n"), strings.Join(examples, "\n")
	cmd.Annotations = map[string]string{responseAnnotation: strings.Join(responses, "; ")}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		m, err := selectMode(cmd, modes)
		if err != nil {
			return err
		}
		m.cmd.Annotations[cobra.CommandDisplayNameAnnotation] = cmd.CommandPath() // for error messages
		err = m.cmd.RunE(cmd, args)
		if m.flag == "" && err != nil && strings.HasPrefix(err.Error(), "--state:") {
			return usagef("%w; other states require %s", err, strings.Join(modesWith(modes[1:], "state"), " or "))
		}
		return err
	}
	return cmd
}

// selectMode returns the mode that the flags of cmd select.
func selectMode(cmd *cobra.Command, modes []mode) (selected mode, err error) {
	selected = modes[0]
	for _, m := range modes[1:] {
		if on, _ := cmd.Flags().GetBool(m.flag); !on {
			continue
		}
		if selected.flag != "" {
			return selected, usagef("--%s cannot be combined with --%s", m.flag, selected.flag)
		}
		selected = m
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		users := modesWith(modes, f.Name)
		switch {
		case len(users) == 0, selected.cmd.Flags().Lookup(f.Name) != nil, cmd.Parent().PersistentFlags().Lookup(f.Name) != nil:
		case slices.Contains(users, "--"):
			err = usagef("--%s cannot be combined with --%s", f.Name, selected.flag)
		default:
			err = usagef("--%s requires %s", f.Name, strings.Join(users, " or "))
		}
	})
	return selected, err
}

// modesWith returns the selecting flags of the modes that have the named flag. The default mode appears as "--".
func modesWith(modes []mode, name string) (flags []string) {
	for _, m := range modes {
		if m.cmd.Flags().Lookup(name) != nil {
			flags = append(flags, "--"+m.flag)
		}
	}
	return flags
}

// sharedValue is the value of a flag that several modes have.
type sharedValue struct {
	pflag.Value
	other pflag.Value
}

// Set implements pflag.Value.
func (v sharedValue) Set(text string) error {
	if err := v.Value.Set(text); err != nil {
		return err
	}
	return v.other.Set(text)
}

func lowerFirst(text string) string {
	return strings.ToLower(text[:min(1, len(text))]) + text[min(1, len(text)):]
}

package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// mode is one of several commands that share a name, such as "txn list" and "txn list --ended".
type mode struct {
	// flag selects the mode. It is a switch, unless cmd defines it. It is empty for the first mode, which is the default,
	// and for a mode that applies if the first one's argument is omitted, as in "txn cancel --older-than 1h".
	flag string
	// cmd has the mode's flags, and runs it. It is not part of the command tree.
	cmd *cobra.Command
}

// condition says when a mode other than the default applies.
func (m mode) condition(first mode) string {
	if m.flag != "" {
		return "with --" + m.flag
	}
	_, argument, _ := strings.Cut(first.cmd.Use, " ")
	return "without " + argument
}

// mergeModes returns one command with the flags of all modes. It rejects a flag that the selected mode lacks, unless
// the parent command has that flag too.
func mergeModes(modes ...mode) *cobra.Command {
	first := modes[0].cmd
	cmd := &cobra.Command{Use: first.Use, Short: first.Short, Args: cobra.ArbitraryArgs, ValidArgsFunction: first.ValidArgsFunction}
	var long, examples, responses []string
	for i, m := range modes {
		text, with := cmp.Or(m.cmd.Long, m.cmd.Short+"."), ""
		if i > 0 {
			condition := m.condition(modes[0])
			text, with = "W"+condition[1:]+", "+lowerFirst(text), condition+": "
		}
		switch {
		case i > 0 && m.flag == "":
			cmd.Use = strings.Replace(first.Use, " ", " [", 1) + "]"
		case i > 0 && m.cmd.Flags().Lookup(m.flag) == nil:
			cmd.Flags().Bool(m.flag, false, lowerFirst(m.cmd.Short))
		}
		long = append(long, text)
		if m.cmd.Example != "" {
			examples = append(examples, m.cmd.Example)
		}
		if response := m.cmd.Annotations[responseAnnotation]; response != "" {
			responses = append(responses, with+response)
		}
		m.cmd.Flags().VisitAll(func(own *pflag.Flag) { mergeFlag(cmd, m, own, with) })
	}
	cmd.Long, cmd.Example = strings.Join(long, "\n\n"), strings.Join(examples, "\n")
	cmd.Annotations = map[string]string{responseAnnotation: strings.Join(responses, "; ")}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		m, err := selectMode(cmd, args, modes)
		if err != nil {
			return err
		}
		m.cmd.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: cmd.CommandPath()} // for error messages
		if err := m.cmd.ValidateArgs(args); err != nil {
			return err
		}
		// A call to an edge reads the merged flag, which has the first mode's default.
		if own := m.cmd.Flags().Lookup("timeout"); own != nil && !cmd.Flags().Changed("timeout") {
			_ = cmd.Flags().Lookup("timeout").Value.Set(own.DefValue) // a default is valid
		}
		err = m.cmd.RunE(cmd, args)
		others := flagsOfModesWith(modes, "state")
		if m == modes[0] && len(others) > 0 && err != nil && strings.HasPrefix(err.Error(), "--state:") {
			return usagef("%w; other states require %s", err, strings.Join(others, " or "))
		}
		return err
	}
	return cmd
}

// mergeFlag adds a flag of a mode to the merged command. with is the prefix of its help.
func mergeFlag(cmd *cobra.Command, m mode, own *pflag.Flag, with string) {
	if shared := cmd.Flags().Lookup(own.Name); shared != nil {
		shared.Value = sharedValue{shared.Value, own.Value}
		if condition, same := strings.CutSuffix(shared.Usage, ": "+own.Usage); same {
			shared.Usage = condition + " or " + strings.TrimPrefix(with, "with ") + own.Usage
		} else if !strings.Contains(shared.Usage, own.Usage) {
			shared.Usage += ";\n" + with + own.Usage
		}
		return
	}
	shared := *own
	if own.Name != m.flag {
		shared.Usage = with + own.Usage
	}
	if shared.DefValue == "[]" && own.Value.Type() != "stringArray" { // pflag recognizes only its own types of empty lists
		shared.DefValue = ""
	}
	cmd.Flags().AddFlag(&shared)
	if complete, ok := m.cmd.GetFlagCompletionFunc(own.Name); ok {
		_ = cmd.RegisterFlagCompletionFunc(own.Name, complete)
	}
}

// selectMode returns the mode that the flags and the arguments of cmd select.
func selectMode(cmd *cobra.Command, args []string, modes []mode) (selected mode, err error) {
	selected = modes[0]
	for _, m := range modes[1:] {
		on := len(args) == 0
		if f := cmd.Flags().Lookup(m.flag); f != nil {
			on = f.Changed && (f.Value.Type() != "bool" || f.Value.String() == "true")
		}
		if !on {
			continue
		}
		if selected != modes[0] {
			return selected, usagef("--%s cannot be combined with --%s", m.flag, selected.flag)
		}
		selected = m
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		has := func(m mode) bool { return m.cmd.Flags().Lookup(f.Name) != nil }
		_, argument, _ := strings.Cut(modes[0].cmd.Use, " ")
		switch users := flagsOfModesWith(modes, f.Name); {
		case !slices.ContainsFunc(modes, has), has(selected), cmd.Parent().PersistentFlags().Lookup(f.Name) != nil:
		case selected.flag != "" && has(modes[0]):
			err = usagef("--%s cannot be combined with --%s", f.Name, selected.flag)
		case len(users) > 0:
			err = usagef("--%s requires %s", f.Name, strings.Join(users, " or "))
		case selected == modes[0]:
			err = usagef("--%s cannot be combined with %s", f.Name, argument)
		default:
			err = usagef("--%s requires %s", f.Name, argument)
		}
	})
	return selected, err
}

// flagsOfModesWith returns the flags that select the modes that have the named flag.
func flagsOfModesWith(modes []mode, name string) (flags []string) {
	for _, m := range modes {
		if m.flag != "" && m.cmd.Flags().Lookup(name) != nil {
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

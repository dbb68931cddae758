package codegen

import (
	"slices"
	"strconv"
	"strings"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

	"google.golang.org/protobuf/compiler/protogen"
)

// compensations resolves each command's saga compensation. Call it after collecting all of the
// Concern's commands.
func (c *collector) compensations(concern *concernModel) {
	for i := range concern.commands {
		cmd := &concern.commands[i]
		name := cmd.options.GetCompensation()
		switch {
		case name == "" && cmd.options.GetNoCompensation() && cmd.readOnly:
			c.errorf(cmd.method.Desc, "a read-only command needs no compensation; remove no_compensation")
		case name == "":
		case cmd.readOnly:
			c.errorf(cmd.method.Desc, "a read-only command needs no compensation; remove the \"compensation\" option")
		case cmd.options.GetNoCompensation():
			c.errorf(cmd.method.Desc, "the options \"compensation\" and \"no_compensation\" are mutually exclusive; remove one")
		default:
			c.compensation(concern, cmd, name)
		}
		c.rejectedRetry(concern, cmd)
	}
}

// rejectedRetry requires the option external.rejected_retry of exactly the commands whose unknown outcome nothing else
// would settle.
func (c *collector) rejectedRetry(concern *concernModel, cmd *commandModel) {
	if cmd.outside == nil {
		return
	}
	isSettled := cmd.options.GetCompensation() != "" || cmd.bestEffort()
	isUndo := slices.ContainsFunc(concern.commands, func(other commandModel) bool {
		return other.options.GetCompensation() == string(cmd.method.Desc.Name())
	})
	switch declared := cmd.options.GetExternal().GetRejectedRetry() != rkcyv1.External_REJECTED_RETRY_UNSPECIFIED; {
	case declared && isSettled:
		c.errorf(cmd.method.Desc, "external.rejected_retry does not apply to a command that has a compensation or is best effort; "+
			"remove it")
	case !declared && !isSettled && !isUndo:
		c.errorf(cmd.method.Desc, "the call has no compensation, so say what happens if it times out or fails with 500, and its "+
			"retry is rejected: add \"rejected_retry: NO_EFFECT\" to \"external\" if the service never rejects a key under which it "+
			"has acted, or \"rejected_retry: STUCK\" to have an operator check")
	}
}

func (c commandModel) rejectedRetryHasNoEffect() bool {
	return c.options.GetExternal().GetRejectedRetry() == rkcyv1.External_NO_EFFECT
}

func (c *collector) compensation(concern *concernModel, cmd *commandModel, name string) {
	var undo *commandModel
	var writing []string
	for i := range concern.commands {
		other := &concern.commands[i]
		if string(other.method.Desc.Name()) == name {
			undo = other
		}
		if !other.readOnly {
			writing = append(writing, string(other.method.Desc.Name()))
		}
	}
	switch d := cmd.method.Desc; {
	case undo == nil:
		c.errorf(d, "compensation %q is not a command of %s; available commands: %s",
			name, concern.message.Desc.Name(), strings.Join(writing, ", "))
	case undo.readOnly:
		c.errorf(d, "compensation %s is read-only, so it undoes nothing; name one of %s", name, strings.Join(writing, ", "))
	case undo.bestEffort():
		c.errorf(d, "compensation %s is best effort, but a compensation must not be given up; remove best_effort from it", name)
	case undo.outside != nil && cmd.outside == nil:
		c.errorf(d, "compensation %s makes external calls, so it can only undo a command that also does; "+
			"set the \"external\" option on %s, or name another compensation",
			name, cmd.method.Desc.Name())
	case undo.method.Input.Desc.FullName() == cmd.method.Input.Desc.FullName():
		cmd.compensation = []string{"Compensation: " + strconv.Quote(name)}
	case undo.method.Input.Desc.FullName() == cmd.method.Output.Desc.FullName():
		cmd.compensation = []string{"Compensation: " + strconv.Quote(name), "CompensateWithResult: true"}
	default:
		c.errorf(d, "compensation %s takes a %s, but must take either the payload of %s (%s) or its result (%s)",
			name, typeName(undo.method.Input), cmd.method.Desc.Name(), typeName(cmd.method.Input), typeName(cmd.method.Output))
	}
}

func typeName(m *protogen.Message) string { return string(m.Desc.FullName()) }

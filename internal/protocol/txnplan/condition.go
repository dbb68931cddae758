package txnplan

import (
	"cmp"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Operators maps the operator strings of txn.SkipWhen to their enum values.
var Operators = map[string]rkcyv1.Condition_Operator{
	"==": rkcyv1.Condition_OPERATOR_EQUAL, "!=": rkcyv1.Condition_OPERATOR_NOT_EQUAL,
	"<": rkcyv1.Condition_OPERATOR_LESS, "<=": rkcyv1.Condition_OPERATOR_LESS_OR_EQUAL,
	">": rkcyv1.Condition_OPERATOR_GREATER, ">=": rkcyv1.Condition_OPERATOR_GREATER_OR_EQUAL,
	"set": rkcyv1.Condition_OPERATOR_SET, "not set": rkcyv1.Condition_OPERATOR_NOT_SET,
}

// Skips reports whether s has skip conditions and all of them hold. An error means that the
// transaction was built with descriptors that differ from the processor's.
func Skips(s *rkcyv1.Step, results []*rkcyv1.StepResult) (bool, error) {
	for _, c := range s.GetSkipWhen() {
		if int(c.GetFromStep()) >= len(results) || results[c.GetFromStep()] == nil {
			return false, fmt.Errorf("the condition depends on step %d, which has not run", c.GetFromStep())
		}
		mt, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName(c.GetFromType()))
		if err != nil {
			return false, fmt.Errorf("type %s of a condition: %w", c.GetFromType(), err)
		}
		m := mt.New()
		if err := proto.Unmarshal(results[c.GetFromStep()].GetValue(), m.Interface()); err != nil {
			return false, fmt.Errorf("result of step %d: %w", c.GetFromStep(), err)
		}
		fd, err := FieldAt(m.Descriptor(), c.GetFromPath())
		if err != nil {
			return false, err
		}
		if fd == nil {
			return false, fmt.Errorf("the path of a condition is empty")
		}
		holder := parentOf(m, c.GetFromPath())
		var holds bool
		switch c.GetOperator() {
		case rkcyv1.Condition_OPERATOR_SET:
			holds = holder.Has(fd)
		case rkcyv1.Condition_OPERATOR_NOT_SET:
			holds = !holder.Has(fd)
		default:
			if holds, err = Compare(fd, holder.Get(fd), c); err != nil {
				return false, err
			}
		}
		if !holds {
			return false, nil
		}
	}
	return len(s.GetSkipWhen()) > 0, nil
}

// Compare evaluates a condition on the value of a field.
func Compare(fd protoreflect.FieldDescriptor, v protoreflect.Value, c *rkcyv1.Condition) (bool, error) {
	switch c.GetOperator() {
	case rkcyv1.Condition_OPERATOR_SET, rkcyv1.Condition_OPERATOR_NOT_SET:
		return false, nil // these operators test presence, which the Skips function handles
	case rkcyv1.Condition_OPERATOR_UNSPECIFIED:
		return false, fmt.Errorf(`the condition on %s has no operator; use ==, !=, <, <=, >, >=, "set" or "not set"`, fd.FullName())
	default: // a comparison of values
	}
	if fd.IsList() || fd.IsMap() {
		return false, fmt.Errorf(`%s is a list or map; only "set" and "not set" are supported`, fd.FullName())
	}
	order, err := orderOf(fd, v, c.GetValue())
	if err != nil {
		return false, fmt.Errorf("the condition on %s compares with %q: %w", fd.FullName(), c.GetValue(), err)
	}
	switch c.GetOperator() {
	case rkcyv1.Condition_OPERATOR_EQUAL:
		return order == 0, nil
	case rkcyv1.Condition_OPERATOR_NOT_EQUAL:
		return order != 0, nil
	case rkcyv1.Condition_OPERATOR_LESS:
		return order < 0, nil
	case rkcyv1.Condition_OPERATOR_LESS_OR_EQUAL:
		return order <= 0, nil
	case rkcyv1.Condition_OPERATOR_GREATER:
		return order > 0, nil
	case rkcyv1.Condition_OPERATOR_GREATER_OR_EQUAL:
		return order >= 0, nil
	default:
		return false, fmt.Errorf("unknown operator %v", c.GetOperator())
	}
}

func orderOf(fd protoreflect.FieldDescriptor, v protoreflect.Value, text string) (int, error) {
	switch fd.Kind() {
	case protoreflect.StringKind:
		return cmp.Compare(v.String(), text), nil
	case protoreflect.BoolKind:
		want, err := strconv.ParseBool(text)
		return cmp.Compare(boolToInt(v.Bool()), boolToInt(want)), err
	case protoreflect.EnumKind:
		want, err := strconv.ParseInt(text, 10, 32)
		return cmp.Compare(int64(v.Enum()), want), err
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind,
		protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Sfixed64Kind:
		want, err := strconv.ParseInt(text, 10, 64)
		return cmp.Compare(v.Int(), want), err
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind, protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		want, err := strconv.ParseUint(text, 10, 64)
		return cmp.Compare(v.Uint(), want), err
	case protoreflect.FloatKind: // parse with 32 bits, since float32(0.1) != 0.1
		want, err := strconv.ParseFloat(text, 32)
		return cmp.Compare(v.Float(), want), err
	case protoreflect.DoubleKind:
		want, err := strconv.ParseFloat(text, 64)
		return cmp.Compare(v.Float(), want), err
	default:
		return 0, fmt.Errorf("a field of kind %v cannot be compared", fd.Kind())
	}
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

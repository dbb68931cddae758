package platformfile

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// SetFlag is the flag that overrides a key.
const SetFlag = "--set"

// Environment variables. Each key has one, which consists of envPrefix and the key in capitals, with underscores
// for dots.
const (
	envPrefix = "RKCY_"
	// EnvKafkaBootstrap overrides kafka.bootstrap.
	EnvKafkaBootstrap = "RKCY_KAFKA_BOOTSTRAP"
	// EnvPostgresDSN overrides the dsn of the primary storage target, whatever its name. If the file has no target,
	// it adds one.
	EnvPostgresDSN = "RKCY_POSTGRES_DSN"
	// EnvKafkaPassword holds the SASL password, which has no key in the file.
	EnvKafkaPassword = "RKCY_KAFKA_PASSWORD" //nolint:gosec // a variable name, not a credential
)

// Override replaces the value of one key, as an edit of the file would.
type Override struct {
	// Origin is SetFlag or the name of a variable.
	Origin string
	// Key is the key as given to SetFlag or, for a variable, its name in lower case without the prefix.
	Key   string
	Value string
	// Concerns names the program's Concerns, which Key may select although the file has no entry for them.
	Concerns []string
}

// FromEnvironment returns the overrides in environ, which has the form of os.Environ. It ignores empty variables, and
// those that do not resemble a key, since other programs of the project use the same prefix.
func FromEnvironment(environ []string) []Override {
	var overrides, dsn []Override
	keys := Keys()
	for i, key := range keys {
		keys[i] = strings.ReplaceAll(key, ".", "_")
	}
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		key, ours := strings.CutPrefix(name, envPrefix)
		if !ours || value == "" {
			continue
		}
		o := Override{Origin: name, Key: strings.ToLower(key), Value: value}
		section, _, _ := strings.Cut(o.Key, "_")
		inSection := func(key string) bool { return strings.HasPrefix(key+"_", section+"_") }
		if name == EnvPostgresDSN {
			dsn = append(dsn, o)
		} else if slices.ContainsFunc(keys, inSection) || suggest.Nearest(o.Key, keys) != "" {
			overrides = append(overrides, o)
		}
	}
	// This order puts a list before its elements, and applies EnvPostgresDSN to the final primary.
	slices.SortStableFunc(overrides, func(a, b Override) int { return strings.Compare(a.Key, b.Key) })
	return append(overrides, dsn...)
}

// Keys returns the keys of the platform file, without those inside lists and maps.
func Keys() []string { return keysOf((&platformv1.File{}).ProtoReflect().Descriptor(), "") }

func keysOf(md protoreflect.MessageDescriptor, prefix string) (keys []string) {
	for i := range md.Fields().Len() {
		if fd := md.Fields().Get(i); isSection(fd) {
			keys = append(keys, keysOf(fd.Message(), prefix+fd.TextName()+".")...)
		} else {
			keys = append(keys, prefix+fd.TextName())
		}
	}
	return keys
}

// isSection reports whether a field only groups other keys.
func isSection(fd protoreflect.FieldDescriptor) bool {
	return fd.Message() != nil && fd.Cardinality() != protoreflect.Repeated && fd.Message().ParentFile() == fd.ParentFile()
}

// PublishedOverrides returns the overrides that have changed the result of Proto.
func (c Config) PublishedOverrides() []Override { return c.published }

// Origin returns the Origin of the override that has set the key at path, or "" if there is none.
func (c Config) Origin(path string) string { return c.source.Origin(path) }

// PrimaryOrigin is like Origin, for the dsn of the primary storage target.
func (c Config) PrimaryOrigin() string {
	return c.Origin(fmt.Sprintf("storage.targets[%d].dsn", slices.Index(c.GetStorage().GetTargets(), c.Primary())))
}

// apply applies an override, and records any error in the faults of the source.
func (c *Config) apply(o Override) {
	var err error
	switch {
	case !utf8.ValidString(o.Key + o.Value):
		err = errors.New("the text is not valid UTF-8")
	case o.Origin == EnvKafkaPassword:
		c.password = o.Value
	case o.Origin == EnvPostgresDSN:
		c.setPrimaryDSN(o)
	default:
		key := strings.NewReplacer("[", ".", "]", "").Replace(o.Key)
		c.addSelectedConcern(o, key)
		before := proto.Clone(c.Proto())
		err = c.set(o, c.ProtoReflect(), "", key)
		// Stating a partition count is a change even if it is the default, because an omitted one is inherited.
		if !proto.Equal(before, c.Proto()) || strings.HasSuffix(o.Key, "partitions") {
			c.published = append(c.published, o)
		}
	}
	if err != nil {
		c.source.Faults = append(c.source.Faults, protofile.Fault{File: o.Origin, Message: err.Error()})
	}
}

// addSelectedConcern adds an entry for the Concern that key selects, if the program defines it and the file omits it.
func (c *Config) addSelectedConcern(o Override, key string) {
	section, rest := o.next(key, []string{"concerns"})
	if i, _ := o.next(rest, o.Concerns); section == 0 && i >= 0 && c.concern(o.Concerns[i]) == nil {
		c.source.Replaced(fmt.Sprintf("concerns[%d]", len(c.Concerns)), o.Origin)
		c.Concerns = append(c.Concerns, &platformv1.Concern{Name: new(o.Concerns[i])})
	}
}

func (c *Config) setPrimaryDSN(o Override) {
	if len(c.Storage.GetTargets()) == 0 {
		c.Storage.Targets = []*platformv1.Target{{Name: new("main")}}
	}
	for i, t := range c.Storage.GetTargets() {
		if t.GetRole() == RolePrimary {
			t.Dsn = &o.Value
			c.source.Replaced(fmt.Sprintf("storage.targets[%d].dsn", i), o.Origin)
		}
	}
}

// set applies o to the message m at path. rest is the part of the key that is inside m.
func (c *Config) set(o Override, m protoreflect.Message, path, rest string) error {
	fields := m.Descriptor().Fields()
	names := make([]string, fields.Len())
	for i := range names {
		names[i] = fields.Get(i).TextName()
	}
	if rest == "" && path != "" {
		return fmt.Errorf("%s is not a single value; set one of its keys: %s", path, strings.Join(names, ", "))
	}
	i, rest := o.next(rest, names)
	if i < 0 {
		word, _, _ := strings.Cut(rest, ".")
		hint := suggest.Hint(word, names)
		if hint == "" {
			hint = suggest.Hint(o.Key, Keys())
		}
		if path == "" {
			path = "the platform file"
		}
		return fmt.Errorf("%s has no key %q%s; its keys are %s", path, word, hint, strings.Join(names, ", "))
	}
	fd := fields.Get(i)
	path = strings.TrimPrefix(path+"."+names[i], ".")
	switch {
	case isSection(fd):
		return c.set(o, m.Mutable(fd).Message(), path, rest)
	case rest == "":
		c.source.Override(m, fd, path, o.Value, o.Origin)
	case fd.IsList() && fd.Message() != nil:
		return c.setElement(o, m.Mutable(fd).List(), path, rest)
	case fd.IsMap() && o.Origin == SetFlag: // the name of a variable cannot spell every key of a map
		m.Mutable(fd).Map().Set(protoreflect.ValueOfString(rest).MapKey(), protoreflect.ValueOfString(o.Value))
		c.source.Replaced(path+"."+rest, o.Origin)
	default:
		return fmt.Errorf("%s has no key %q; set it as a whole", path, rest)
	}
	return nil
}

// setElement applies o to the element of a list that rest selects by name or by position. The position after the
// last element appends one.
func (c *Config) setElement(o Override, list protoreflect.List, path, rest string) error {
	var positions, names []string
	for i := range list.Len() {
		name := ""
		if named, ok := list.Get(i).Message().Interface().(interface{ GetName() string }); ok {
			name = named.GetName()
		}
		positions, names = append(positions, strconv.Itoa(i)), append(names, name)
	}
	i, rest := o.next(rest, append(positions, strconv.Itoa(list.Len())))
	if i < 0 {
		i, rest = o.next(rest, names)
	}
	if i < 0 {
		word, _, _ := strings.Cut(rest, ".")
		known := slices.DeleteFunc(names, func(name string) bool { return name == "" })
		return fmt.Errorf("%s has no element %q%s; use %s to add one", path, word, suggest.Hint(word, known),
			strings.Join(slices.Concat(known, positions, []string{"or " + strconv.Itoa(list.Len())}), ", "))
	}
	path = fmt.Sprintf("%s[%d]", path, i)
	if i == list.Len() {
		list.AppendMutable()
		c.source.Replaced(path, o.Origin)
	}
	return c.set(o, list.Get(i).Message(), path, rest)
}

// next returns the index of the longest name with which key starts, and what follows that name. If there is none, it
// returns -1 and key.
func (o Override) next(key string, names []string) (found int, rest string) {
	found, rest = -1, key
	for i, name := range names {
		separator := "."
		if o.Origin != SetFlag {
			name, separator = strings.ReplaceAll(name, "-", "_"), "_"
		}
		after, ok := strings.CutPrefix(key+separator, name+separator)
		if after = strings.TrimSuffix(after, separator); ok && name != "" && len(after) < len(rest) {
			found, rest = i, after
		}
	}
	return found, rest
}

package httpapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// object is a JSON object.
type object = map[string]any

// Describe merges the OpenAPI documents of the services and the edge, and returns a function that
// encodes the result on first use. It returns nil if no service has a document.
func Describe(cfg dispatch.Config, services []dispatch.Service) (func() []byte, error) {
	merged := object{}
	for i, service := range services {
		if service.OpenAPI == nil {
			continue
		}
		if err := mergeOpenAPI(merged, service.OpenAPI); err != nil {
			return nil, fmt.Errorf("OpenAPI document of service %d: %w", i, err)
		}
	}
	if len(merged) == 0 {
		return nil, nil
	}
	if err := mergeOpenAPI(merged, edgev1.OpenAPI); err != nil {
		return nil, fmt.Errorf("OpenAPI document: %w", err)
	}
	if paths, ok := merged["paths"].(object); ok && cfg.WebSocket.Disabled {
		delete(paths, dispatch.SocketPath)
	}
	if !cfg.Open() {
		merged["security"] = []any{object{"bearer": []any{}}, object{"key": []any{}}}
	}
	return sync.OnceValue(func() []byte {
		text, _ := json.MarshalIndent(merged, "", "  ") // cannot fail: merged was decoded from JSON
		return text
	}), nil
}

var pathVariable = regexp.MustCompile(`\{[^}]*\}`)

// mergeOpenAPI merges a serialized OpenAPI document into the given object. Conflicting definitions
// of a path or an application schema are an error. For all other components, the last definition
// wins.
func mergeOpenAPI(into object, document []byte) error {
	var from object
	if err := json.Unmarshal(document, &from); err != nil {
		return err
	}
	tags, _ := into["tags"].([]any)
	more, _ := from["tags"].([]any)
	for _, name := range []string{"openapi", "info"} {
		if into[name] == nil {
			into[name] = from[name]
		}
	}
	more = slices.DeleteFunc(more, func(tag any) bool { // the services of one file share a document
		return slices.ContainsFunc(tags, func(other any) bool { return reflect.DeepEqual(tag, other) })
	})
	into["tags"] = append(tags, more...)
	have := map[string]string{} // existing paths, keyed by the path without variable names
	paths := objectIn(into, "paths")
	for path := range paths {
		have[pathVariable.ReplaceAllString(path, "{}")] = path
	}
	for path, item := range objectIn(from, "paths") {
		if was, ok := have[pathVariable.ReplaceAllString(path, "{}")]; ok && !reflect.DeepEqual(paths[was], item) {
			return fmt.Errorf("path %s conflicts with %s of an earlier service", path, was)
		}
		paths[path] = item
	}
	for kind := range objectIn(from, "components") {
		all := objectIn(objectIn(into, "components"), kind)
		for name, value := range objectIn(objectIn(from, "components"), kind) {
			own := kind != "schemas" || strings.HasPrefix(name, "rkcy.") || strings.HasPrefix(name, "google.")
			if was, ok := all[name]; ok && !own && !reflect.DeepEqual(was, value) {
				return fmt.Errorf("schema %s conflicts with the definition of an earlier service", name)
			}
			all[name] = value
		}
	}
	return nil
}

// objectIn returns the named child object of o, creating it if necessary.
func objectIn(o object, name string) object {
	child, ok := o[name].(object)
	if !ok {
		child = object{}
		o[name] = child
	}
	return child
}

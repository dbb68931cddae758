// Package apijson defines the JSON that an edge writes, and that its OpenAPI document describes. It differs from
// protobuf's standard JSON in two ways: a field has its .proto name unless the application chooses another, and a
// 64-bit integer with jstype = JS_NUMBER is a number. Every protobuf library can read the result.
//
// Stored data must not use this package, because an application may change these options at any time.
package apijson

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Name returns the name of a field in a response.
func Name(fd protoreflect.FieldDescriptor) string {
	marked, _ := proto.GetExtension(fd.Options(), edgev1.E_DeclaresJsonName).(bool)
	declared := marked || fd.JSONName() != DefaultName(fd.Name())
	// If another field has claimed the .proto name with json_name, a reader would take this field for that one.
	other := fd.ContainingMessage().Fields().ByJSONName(fd.TextName())
	if declared || IsCamelCase(fd.ParentFile()) || other != nil {
		return fd.JSONName()
	}
	return fd.TextName()
}

// IsCamelCase reports whether the messages of a file use protobuf's standard names.
func IsCamelCase(file protoreflect.FileDescriptor) bool {
	options, _ := proto.GetExtension(file.Options(), edgev1.E_File).(*edgev1.FileOptions)
	return options.GetCamelCase()
}

// DefaultName returns the JSON name that protobuf gives a field without json_name.
func DefaultName(name protoreflect.Name) string {
	words := strings.Split(string(name), "_")
	for i, word := range words {
		if i > 0 && word != "" {
			words[i] = strings.ToUpper(word[:1]) + word[1:]
		}
	}
	return strings.Join(words, "")
}

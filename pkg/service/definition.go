package service

import (
	"io/fs"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a gRPC service and the functions that its methods call. It is normally generated. A
// hand-written service needs only Register.
type Definition struct {
	// Register registers the implementation with an edge. Its methods run transactions through the runner.
	// Methods with a google.api.http option are also served over HTTP.
	Register func(grpc.ServiceRegistrar, txn.Runner)
	// Functions lists the service's transaction functions and saga functions.
	Functions []txn.Function
	// Descriptor describes the service. The "edge …" commands call the methods of the
	// application's first service that has one.
	Descriptor protoreflect.ServiceDescriptor
	// OpenAPI is the service's OpenAPI document, or nil. The edge serves it, and the help of the "edge …"
	// commands is taken from it.
	OpenAPI []byte
	// Pages holds optional static files, which the edge serves under PagesPath without authentication.
	Pages fs.FS
	// PagesPath is the URL prefix for Pages, in the form "/name/".
	PagesPath string
}

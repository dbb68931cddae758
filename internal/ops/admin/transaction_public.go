package admin

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// TransactionQueries returns the gRPC description and the OpenAPI document of the methods of TransactionService that
// only read. Every edge serves them, because clients fetch the outcomes of their transactions with them.
func TransactionQueries() (*grpc.ServiceDesc, []byte, error) {
	desc := adminv1.TransactionService_ServiceDesc
	desc.Methods = slices.DeleteFunc(slices.Clone(desc.Methods), func(m grpc.MethodDesc) bool {
		return m.MethodName != "GetTransaction" && m.MethodName != "WaitTransaction"
	})
	var document map[string]any
	if err := json.Unmarshal(adminv1.OpenAPI, &document); err != nil {
		return nil, nil, err
	}
	paths, _ := document["paths"].(map[string]any)
	maps.DeleteFunc(paths, func(path string, _ any) bool {
		return strings.HasSuffix(path, ":cancel") || strings.HasSuffix(path, ":retry")
	})
	text, err := json.Marshal(document)
	return &desc, text, err
}

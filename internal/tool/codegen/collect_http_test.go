package codegen_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const httpHeader = header + `import "rkcy/edge/v1/options.proto"; import "google/api/annotations.proto";` + "\n"

func TestInvalidHTTPResponsesAreRejected(t *testing.T) {
	const path = `option (google.api.http).post = "/a";`
	for _, c := range []struct{ response, others, want string }{
		{`status: 206`, path, "a success cannot have the status 206"},
		{`status: 307`, path, "a success cannot have the status 307"},
		{`errors: {not_found: 200}`, path, "NOT_FOUND cannot have the status 200"},
		{`errors: {failed_precondition: 503}`, path, "FAILED_PRECONDITION cannot have the status 503"},
		{`errors: {permission_denied: 401}`, path, "PERMISSION_DENIED cannot have the status 401"},
		{`other_statuses: 429`, path, "other_statuses cannot have 429"},
		{`headers: "content-length: 1"`, path, "a method cannot set Content-Length"},
		{`headers: "Access-Control-Allow-Origin: *"`, path, "a method cannot set"},
		{`headers: "X-Accel-Redirect"`, path, "a method cannot set"},
		{`headers: "CDN-Cache-Control: public"`, path, "a method cannot set"},
		{`headers: "Set-Cookie : a"`, path, "in printable ASCII"},
		{`headers: "A: b\r\nC: d"`, path, "in printable ASCII"},
		{`headers: ["A: 1", "a: 2"]`, path, "declared twice"},
		{`headers: "A: {id"`, path, "its braces do not match"},
		{`headers: "A: {name}"`, path, "{name} is not a singular field"},
		{`headers: "A: {id.id}"`, path, "{id.id} is not a singular field"},
		{`status: 201`, "", "applies only to a unary method with the option google.api.http"},
		{`headers: "A"`, path + "option (rkcy.v1.crud) = CREATE;", "cannot set a header or choose a status while it runs"},
		{`other_statuses: 201`, path + "option (rkcy.v1.function) = {};", "cannot set a header or choose a status while it runs"},
	} {
		dir := t.TempDir()
		source := httpHeader + cart + "service S { rpc Do(Cart) returns (Cart) {" + c.others +
			"option (rkcy.edge.v1.method).http_response = {" + c.response + "}; } }"
		if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := generate(t, dir, "shop.proto"); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %s", c.response, err, c.want)
		}
	}
}

func TestFilesOfAPackageMustAgreeOnCamelCase(t *testing.T) {
	dir := t.TempDir()
	for name, source := range map[string]string{
		"api.proto":  httpHeader + "option (rkcy.edge.v1.file).camel_case = true;",
		"shop.proto": httpHeader + `import "api.proto";` + cart,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := generate(t, dir, "shop.proto"); err == nil || !strings.Contains(err.Error(), "all files of a package must agree") {
		t.Errorf("got %v", err)
	}
}

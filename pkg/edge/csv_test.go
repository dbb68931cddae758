package edge_test

import (
	"net/http/httptest"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

func TestCSVWriterKeepsTextAsText(t *testing.T) {
	response := httptest.NewRecorder()
	file := edge.NewCSVWriter(response)
	for _, page := range [][][]string{
		{{"=1+1", "+49 30 1", "-1+1", "@SUM(A1)", " =1", "\t=1", "＝1"}},
		{{"a;=1+1", "a\n=1", `a;"=1`}, {"-5", "-0.25", "2024-03-04", "a@b.test", "Café, 1+1", ""}},
	} {
		if err := file.WriteAll(page); err != nil {
			t.Fatal(err)
		}
	}
	const want = "\uFEFF'=1+1,'+49 30 1,'-1+1,'@SUM(A1),' =1,\"\t'=1\",'＝1\n" +
		"a;'=1+1,\"a\n'=1\",\"a;'\"\"=1\"\n" +
		"-5,-0.25,2024-03-04,a@b.test,\"Café, 1+1\",\n"
	if got := response.Body.String(); got != want || response.Header().Get("Content-Type") != "text/csv; charset=utf-8" {
		t.Errorf("got %q with %v, want %q", got, response.Header(), want)
	}
}

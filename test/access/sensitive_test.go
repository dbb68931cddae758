package access

import (
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	payrollv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/payroll/proto/payroll/v1"
)

const (
	// secretMarker is in the sensitive fields, and plainMarker in one that is not.
	secretMarker = "SENSITIVEVALUE"
	plainMarker  = "PLAINVALUE"
	salary       = 987654321987
)

// payroll implements payrollv1.PayrollHandler.
type payroll struct{}

func (payroll) Pay(tx txn.Tx, in *payrollv1.Ref) (*payrollv1.Account, error) {
	employee, err := payrollv1.Employees(tx).Update(&payrollv1.Employee{Id: in.GetId(), Owner: "alice"}, "owner").Get()
	return employee.GetAccount(), err
}

func newEmployee(id string) *payrollv1.Employee {
	return &payrollv1.Employee{
		Id: id, Owner: "alice", Title: plainMarker, TaxNumber: secretMarker, Salary: salary,
		Account: &payrollv1.Account{Bank: plainMarker, Number: secretMarker},
	}
}

func (w *world) staff(role auth.Role) caller {
	return w.callers[slices.IndexFunc(w.callers, func(c caller) bool { return c.Role == role })]
}

func TestSensitiveFields(t *testing.T) {
	app := platform.Application{
		Name:     "payroll",
		Concerns: []platform.Concern{payrollv1.NewEmployee(nil)},
		Services: []platform.Service{payrollv1.NewPayroll(payroll{})},
	}
	table := node.Application(app).Mappings()[0]
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(table))}}
	w := start(t, platformtest.Config{Application: app}, "eve")
	employee := newEmployee("e1")
	employee.FormerAccounts = []*payrollv1.Account{{Number: secretMarker}}
	run(w, payrollv1.EmployeeCreate(employee))

	t.Run("staff get them masked", func(t *testing.T) { staffGetMasks(t, w) })
	t.Run("staff cannot filter or sort by them", func(t *testing.T) { staffCannotSearchSecrets(t, w) })
	t.Run("only its submitter sees the result of a transaction", func(t *testing.T) { resultsAreMasked(t, w) })
	t.Run("an admin reveals them with an audit entry", func(t *testing.T) { adminReveals(t, w) })
	t.Run("a write never stores a mask", func(t *testing.T) { masksAreNotStored(t, w) })
}

// employeeReads returns the requests with which the platform reads the employee e1, by method.
func employeeReads() (unary, streams map[string]proto.Message) {
	const name = payrollv1.EmployeeConcern
	unary = map[string]proto.Message{
		edgev1.ReadService_Read_FullMethodName:        &edgev1.ReadRequest{Concern: name, Keys: []string{"e1"}},
		listMethod:                                    listOf(name, `id = "e1"`),
		payrollv1.Payroll_ReadEmployee_FullMethodName: &payrollv1.Ref{Id: "e1"},
	}
	streams = map[string]proto.Message{
		watchMethod: &edgev1.SubscribeRequest{Concern: name, Key: "e1"},
		liveMethod:  &edgev1.SubscribeListRequest{Concern: name, Filter: `id = "e1"`},
		queryMethod: queryOf(payrollv1.Payroll_ReadEmployee_FullMethodName, "e1"),
	}
	return unary, streams
}

func staffGetMasks(t *testing.T, w *world) {
	t.Helper()
	unary, streams := employeeReads()
	for _, requests := range []map[string]proto.Message{unary, streams} {
		for path, request := range requests {
			for _, via := range protocols() {
				if !via.carries(method(path)) {
					continue
				}
				for _, who := range []caller{w.staff(auth.Viewer), w.staff(auth.Admin), w.owner} {
					c := &call{method: method(path), request: request, enough: first}
					if st := w.send(t, via, who, c); st.Err() != nil || !c.has(plainMarker) {
						t.Errorf("%s on %s as %s: %v, %q", path, via.name, who.label, st.Err(), &c.received)
					}
					// What an end user sees is up to the visibility rule.
					if got := c.has(secretMarker) || c.has("987654321987"); got != who.EndUser() {
						t.Errorf("%s on %s as %s: has the secrets is %t: %q", path, via.name, who.label, got, &c.received)
					}
				}
			}
		}
	}
}

func staffCannotSearchSecrets(t *testing.T, w *world) {
	t.Helper()
	const name = payrollv1.EmployeeConcern
	for _, c := range []struct {
		filter, order string
		want          codes.Code
	}{
		{`tax_number = "S*"`, "", codes.PermissionDenied},
		{`id = "e1" AND NOT taxNumber:*`, "", codes.PermissionDenied},
		{`id = "x" OR salary > 5`, "", codes.PermissionDenied},
		{`account.number IN ("a")`, "", codes.PermissionDenied},
		{"", "salary desc", codes.PermissionDenied},
		{`title = salary AND account.bank = "b"`, "title", codes.OK},
	} {
		list := &edgev1.ListRequest{Concern: name, Filter: c.filter, OrderBy: c.order}
		for path, request := range map[string]proto.Message{
			listMethod: list,
			liveMethod: &edgev1.SubscribeListRequest{Concern: name, Filter: c.filter, OrderBy: c.order},
			adminv1.PlatformService_ListInstances_FullMethodName: &adminv1.ListInstancesRequest{
				Concern: name, Filter: c.filter, OrderBy: c.order,
			},
		} {
			if _, st := w.grpc(t, w.staff(auth.Admin), path, request); st.Code() != c.want {
				t.Errorf("%s {%v}: %v, want %v", path, request, st.Err(), c.want)
			}
		}
		if _, st := w.grpc(t, w.staff(auth.Admin), listMethod, list, edge.RevealKey, "a search"); st.Err() != nil {
			t.Errorf("{%v}, revealed: %v", list, st.Err())
		}
	}
}

func resultsAreMasked(t *testing.T, w *world) {
	t.Helper()
	submitter := w.staff(auth.Submitter)
	for path, request := range map[string]proto.Message{
		payrollv1.Payroll_Pay_FullMethodName:            &payrollv1.Ref{Id: "e1"},
		payrollv1.Payroll_CreateEmployee_FullMethodName: newEmployee("e2"),
	} {
		// What a function returns is the application's decision.
		isFunction := path == payrollv1.Payroll_Pay_FullMethodName
		c, st := w.grpc(t, submitter, path, request)
		if st.Err() != nil || c.has(secretMarker) != isFunction {
			t.Fatalf("%s: %v, %v", path, c.messages, st.Err())
		}
		wait := &adminv1.WaitTransactionRequest{Id: c.header.Get(edge.TxnIDKey)[0]}
		for _, who := range []caller{submitter, w.staff(auth.Viewer)} {
			c, st := w.grpc(t, who, adminv1.TransactionService_WaitTransaction_FullMethodName, wait)
			if want := isFunction && who.Role == auth.Submitter; st.Err() != nil || !c.has(plainMarker) || c.has(secretMarker) != want {
				t.Errorf("the status of %s, as %s: %v, %v", path, who.label, c.messages, st.Err())
			}
		}
	}
}

func adminReveals(t *testing.T, w *world) {
	t.Helper()
	admin := w.staff(auth.Admin)
	unary, streams := employeeReads()
	unary[adminv1.PlatformService_ShowInstance_FullMethodName] = &adminv1.ShowInstanceRequest{Concern: payrollv1.EmployeeConcern, Key: "e1"}
	for path, request := range unary {
		if c, st := w.grpc(t, w.staff(auth.Operator), path, request, edge.RevealKey, "curiosity"); st.Code() != codes.PermissionDenied {
			t.Errorf("%s as an operator: %v, %v", path, c.messages, st.Err())
		}
		if c, st := w.grpc(t, admin, path, request, edge.RevealKey, ""); st.Code() != codes.InvalidArgument {
			t.Errorf("%s without a reason: %v, %v", path, c.messages, st.Err())
		}
		if c, st := w.grpc(t, admin, path, request, edge.RevealKey, "ticket 7"); st.Err() != nil || !c.has(secretMarker) {
			t.Errorf("%s as an admin: %v, %v", path, c.messages, st.Err())
		}
	}
	for path, request := range streams {
		if c, st := w.grpc(t, admin, path, request, edge.RevealKey, "ticket 7"); st.Code() != codes.InvalidArgument {
			t.Errorf("%s: %v, %v", path, c.messages, st.Err())
		}
	}
	if body := w.web(t, admin, http.MethodGet, "/v1/employees/e1", "", "Rkcy-Reveal", "ticket 7"); !strings.Contains(body, secretMarker) {
		t.Errorf("over HTTP: %s", body)
	}

	c, st := w.grpc(t, admin, adminv1.PlatformService_ListAudit_FullMethodName, &adminv1.ListAuditRequest{})
	log := strings.Join(c.messages, "")
	if st.Err() != nil || strings.Count(log, "ticket 7") != len(unary)+1 || strings.Contains(log, "curiosity") ||
		!strings.Contains(log, `ReadEmployee \"e1\"`) || !strings.Contains(log, `Read \"employee\" \"e1\"`) {
		t.Errorf("the audit log is %s, %v", log, st.Err())
	}
}

// web makes an HTTP request that must succeed, and returns the body of its response.
func (w *world) web(t *testing.T, who caller, verb, path, body string, header ...string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), verb, w.HTTP()+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for pair := range slices.Chunk(append(header, "Authorization", "Bearer "+who.token, "Content-Type", "application/json"), 2) {
		request.Header.Set(pair[0], pair[1])
	}
	response, err := w.transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatalf("%s %s: %s, %s, %v", verb, path, response.Status, text, err)
	}
	return string(text)
}

func masksAreNotStored(t *testing.T, w *world) {
	t.Helper()
	submitter := w.staff(auth.Submitter)
	want := run(w, payrollv1.EmployeeCreate(newEmployee("e3")))
	check := func(what string) {
		t.Helper()
		if got := run(w, payrollv1.EmployeeRead("e3")); !proto.Equal(got, want) {
			t.Fatalf("after %s, the employee is {%v}, want {%v}", what, got, want)
		}
	}
	update := func(e *payrollv1.Employee, code codes.Code, paths ...string) {
		t.Helper()
		e.Id = "e3"
		request := &payrollv1.UpdateEmployeeRequest{Employee: e, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}}
		c, st := w.grpc(t, submitter, payrollv1.Payroll_UpdateEmployee_FullMethodName, request)
		if st.Code() != code || c.has(secretMarker) {
			t.Errorf("{%v}: %v, %v, want %v", request, c.messages, st.Err(), code)
		}
		check(request.String())
	}

	shown := w.web(t, submitter, http.MethodGet, "/v1/employees/e3", "")
	shown = regexp.MustCompile(`"salary":\s*"0",`).ReplaceAllString(shown, "") // a zero would be refused as ambiguous
	w.web(t, submitter, http.MethodPatch, "/v1/employees/e3", strings.ReplaceAll(shown, plainMarker, "edited"))
	want.Title, want.Account.Bank = "edited", "edited"
	check("writing back what was read")

	masked := &payrollv1.Account{Bank: "other", Number: sensitive.MaskText}
	whole := &payrollv1.Employee{Owner: "alice", Title: "replaced", TaxNumber: sensitive.MaskText, Account: masked}
	update(whole, codes.InvalidArgument, txn.AllFields)
	want.Title, want.Account.Bank = "replaced", "other"
	whole.Salary = salary
	update(whole, codes.OK, txn.AllFields)
	update(&payrollv1.Employee{TaxNumber: sensitive.MaskText}, codes.InvalidArgument, "tax_number")
	update(&payrollv1.Employee{FormerAccounts: []*payrollv1.Account{masked}}, codes.InvalidArgument, "former_accounts")
	want.TaxNumber, want.Salary = "new", 5
	update(&payrollv1.Employee{TaxNumber: "new", Salary: 5}, codes.OK, "tax_number", "salary")
	want.Salary = 0
	update(&payrollv1.Employee{}, codes.OK, "salary")

	// An admin who sees the real values means a zero, but only if the reveal is granted.
	want.Salary = 5
	update(&payrollv1.Employee{Salary: 5}, codes.OK, "salary")
	cleared := &payrollv1.UpdateEmployeeRequest{
		Employee:   &payrollv1.Employee{Id: "e3", Title: want.GetTitle()},
		UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"title", "salary"}},
	}
	if _, st := w.grpc(t, submitter, payrollv1.Payroll_UpdateEmployee_FullMethodName, cleared, edge.RevealKey, "a fix"); st.Err() == nil {
		t.Error("a submitter may reveal")
	}
	check("a refused reveal")
	_, st := w.grpc(t, w.staff(auth.Admin), payrollv1.Payroll_UpdateEmployee_FullMethodName, cleared, edge.RevealKey, "a fix")
	want.Salary = 0
	check("a revealed update, which ended with " + st.String())

	// The application's own code may copy a mask from its request.
	for _, step := range []txn.TypedStep[*payrollv1.Employee]{
		payrollv1.EmployeeCreate(&payrollv1.Employee{Id: "e4", TaxNumber: sensitive.MaskText}),
		payrollv1.EmployeeUpdate(&payrollv1.Employee{Id: "e3", Account: masked}, "account"),
	} {
		if _, err := txn.Do(t.Context(), w, step); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%v: %v", step, err)
		}
	}
	check("steps with a mask")
	run(w, payrollv1.EmployeeUpdate(&payrollv1.Employee{Id: "e3", Title: sensitive.MaskText}, "title"))
}

package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AuditLog records the operators' actions on the platform topic. It is safe for concurrent use.
type AuditLog struct{ cfg *Config }

// Begin records an operation in the audit log and returns the entry. If it fails, the caller must
// not perform the operation.
func (a *AuditLog) Begin(ctx context.Context, reason, action, subject string, scope *rkcyv1.PauseScope) (*rkcyv1.Operation, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return nil, fmt.Errorf("audit: %w", err)
	}
	op := &rkcyv1.Operation{
		Id: id.String(), TimeMs: a.cfg.Now().UnixMilli(), Author: a.cfg.Author(ctx),
		Action: action, Subject: subject, Reason: reason, Scope: scope,
	}
	return op, a.append(ctx, op)
}

// End records the outcome of an operation in the audit log. It ignores the cancellation of ctx.
func (a *AuditLog) End(ctx context.Context, op *rkcyv1.Operation, outcome string) error {
	ctx, cancel := kafka.Detach(ctx)
	defer cancel()
	return a.append(ctx, &rkcyv1.Operation{Id: op.GetId(), Outcome: outcome})
}

// Run calls do between Begin and End, and returns the ID of the entry. The outcome is the result of do, or else its error.
func (a *AuditLog) Run(ctx context.Context, reason, action, subject string, do func() (outcome string, err error)) (id string, err error) {
	op, err := a.Begin(ctx, reason, action, subject, nil)
	if err != nil {
		return "", err
	}
	outcome, err := do()
	if err != nil {
		_ = a.End(ctx, op, "failed: "+err.Error()) // the first error matters more
		return "", err
	}
	return op.GetId(), a.End(ctx, op, outcome)
}

// Reveal records that the caller is about to see sensitive fields. If it fails, they must stay masked.
func (a *AuditLog) Reveal(ctx context.Context, reason, subject string) error {
	_, err := a.Run(ctx, reason, "reveal", subject, func() (string, error) { return "granted", nil })
	return err
}

func (a *AuditLog) append(ctx context.Context, op *rkcyv1.Operation) error {
	err := registry.Append(ctx, a.cfg.Log, a.cfg.Router.Names(),
		"operation", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Operation{Operation: op}})
	if err != nil {
		return fmt.Errorf("audit: %w", err)
	}
	return nil
}

// ListAudit implements adminv1.PlatformServiceServer.
func (a *AuditLog) ListAudit(ctx context.Context, in *adminv1.ListAuditRequest) (*adminv1.ListAuditResponse, error) {
	state, err := registry.Read(ctx, a.cfg.Log, a.cfg.Router.Names())
	if err != nil {
		return nil, err
	}
	all := slices.DeleteFunc(auditEntries(state), func(e *adminv1.AuditEntry) bool {
		return e.GetTimeMs() < in.GetSinceMs() || !hasWords(e, in.GetSearch())
	})
	slices.SortStableFunc(all, func(a, b *adminv1.AuditEntry) int { return int(b.GetTimeMs() - a.GetTimeMs()) })
	out := &adminv1.ListAuditResponse{}
	out.Entries, out.NextPageToken, err = page(all, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// hasWords reports whether an entry contains all words of a text, in any case.
func hasWords(e *adminv1.AuditEntry, words string) bool {
	fields := []string{e.GetId(), e.GetAuthor(), e.GetAction(), e.GetSubject(), e.GetReason(), e.GetOutcome()}
	text := strings.ToLower(strings.Join(fields, " "))
	return !slices.ContainsFunc(strings.Fields(strings.ToLower(words)), func(word string) bool { return !strings.Contains(text, word) })
}

// auditEntries returns an audit log entry for each operator action, each published platform version, and
// each Fence record.
func auditEntries(s *registry.State) (out []*adminv1.AuditEntry) {
	for _, op := range s.Operations {
		out = append(out, &adminv1.AuditEntry{
			Id: op.GetId(), TimeMs: op.GetTimeMs(), Author: op.GetAuthor(), Action: op.GetAction(), Subject: op.GetSubject(),
			Reason: op.GetReason(), Outcome: op.GetOutcome(),
		})
	}
	for _, e := range versionEntries(s) {
		v := e.GetVersion()
		out = append(out, &adminv1.AuditEntry{
			Id: fmt.Sprintf("version-%d", v.GetVersion()), TimeMs: v.GetTimeMs(), Author: v.GetAuthor(), Action: "update",
			Subject: fmt.Sprintf("version %d", v.GetVersion()), Reason: v.GetReason(), Outcome: strings.Join(e.GetChanges(), "; "),
		})
	}
	for i, f := range s.Fences {
		out = append(out, &adminv1.AuditEntry{
			Id: fmt.Sprintf("fence-%d-%d", f.GetTimeMs(), i), TimeMs: f.GetTimeMs(), Author: f.GetAuthor(), Action: "fence",
			Subject: strings.Join(f.GetMembers(), ", "),
			Reason:  fmt.Sprintf("the session with the brokers was lost, or version %d was not acknowledged", f.GetVersion()),
		})
	}
	return out
}

// nonFilterFields are the request fields that control how an operation runs rather than which items
// it selects.
var nonFilterFields = map[protoreflect.Name]bool{
	"dry_run": true, "reason": true, "limit": true, "wait": true, "all": true, "page_size": true, "page_token": true,
}

// filterText formats the filter of a request for the audit log.
func filterText(in proto.Message) string {
	var parts []string
	m := in.ProtoReflect()
	for i := range m.Descriptor().Fields().Len() {
		fd := m.Descriptor().Fields().Get(i)
		if !m.Has(fd) || nonFilterFields[fd.Name()] {
			continue
		}
		name, value := string(fd.Name()), m.Get(fd).String()
		switch {
		case fd.IsList():
			var items []string
			for j := range m.Get(fd).List().Len() {
				items = append(items, m.Get(fd).List().Get(j).String())
			}
			value = strings.Join(items, ",")
		case name == "since_ms" || name == "until_ms":
			value = timeText(m.Get(fd).Int())
		case strings.HasSuffix(name, "_ms"):
			value = (time.Duration(m.Get(fd).Int()) * time.Millisecond).String()
		}
		parts = append(parts, strings.TrimSuffix(name, "_ms")+"="+value)
	}
	if len(parts) == 0 {
		return "all"
	}
	return strings.Join(parts, " ")
}

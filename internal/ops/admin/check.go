package admin

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Defaults and limits of requests.
const (
	// defaultBulk and maxBulk limit the number of transactions or records in one request.
	defaultBulk = 1000
	maxBulk     = 10_000
	// MaxReason is the maximum length of a reason in the audit log, in bytes.
	MaxReason = 1000
)

// recordKinds lists the kinds of topics that can be watched.
var recordKinds = []string{"process", "state", "storage", "dead-letter", "response"}

// Values returns the allowed values of a request field, or nil if the field is not restricted to a
// fixed set.
func Values(in proto.Message, field string) []string {
	switch in.(type) {
	case *adminv1.ListTransactionsRequest, *adminv1.BulkRequest:
		if field == "states" {
			return waitingStates()
		}
	case *adminv1.SearchTransactionsRequest, *adminv1.FollowTransactionsRequest:
		if field == "states" {
			return endedStates
		}
	case *adminv1.WatchRecordsRequest:
		if field == "kinds" {
			return recordKinds
		}
	}
	return nil
}

// Check validates a request without consulting the published configuration. The error message
// starts with the name of the invalid field.
func Check(in proto.Message) error {
	switch in := in.(type) {
	case *adminv1.ListTransactionsRequest:
		return firstError(oneOf("states", in.GetStates(), waitingStates()...), notNegative("older_than_ms", in.GetOlderThanMs()))
	case *adminv1.SearchTransactionsRequest:
		if in.GetUntilMs() > 0 && in.GetUntilMs() <= in.GetSinceMs() {
			return invalid("until_ms", "the end of the time range must be after its start")
		}
		if in.GetText() != "" && in.GetKey() == "" {
			return invalid("text", "a text search requires a key, because it cannot use an index")
		}
		return firstError(oneOf("states", in.GetStates(), endedStates...), notNegative("longer_than_ms", in.GetLongerThanMs()))
	case *adminv1.BulkRequest:
		f := in.GetFilter()
		hasText := f.GetConcern()+f.GetKey()+f.GetError()+f.GetFunction()+f.GetScheduledCall() != ""
		filtered := len(f.GetStates()) > 0 || hasText || f.GetOlderThanMs() > 0
		return firstError(Check(f), requireFilter(filtered || in.GetDryRun(), in.GetAll()),
			within("limit", int64(in.GetLimit()), maxBulk), requireReason(in))
	case *adminv1.RedriveRequest:
		filtered := in.GetConcern()+in.GetKey()+in.GetError() != "" || in.GetSinceMs() > 0 || in.GetUntilMs() > 0
		if len(in.GetOffsets()) > 0 && in.GetConcern() == "" {
			return invalid("offsets", "offsets require the Concern whose dead-letter topic they refer to")
		}
		return firstError(notNegative("offsets", in.GetOffsets()...),
			requireFilter(filtered || in.GetDryRun(), in.GetAll()), within("limit", int64(in.GetLimit()), maxBulk), requireReason(in))
	case *adminv1.WatchRecordsRequest:
		return firstError(checkOnce(in.GetOnce(), in.GetSinceMs() > 0 || in.GetTxnId() != ""),
			oneOf("kinds", in.GetKinds(), recordKinds...), transactionID("txn_id", in.GetTxnId()))
	case *adminv1.FollowTransactionsRequest:
		return firstError(oneOf("states", in.GetStates(), endedStates...), notNegative("count", int64(in.GetCount())))
	case *adminv1.TraceTransactionRequest:
		return transactionID("id", cmp.Or(in.GetId(), "none"))
	case *adminv1.GetDeadLetterRequest:
		return notNegative("offset", in.GetOffset())
	case *adminv1.ResolveTransactionRequest:
		if in.GetCommit() && in.GetAbort() {
			return invalid("abort", "choose either commit or abort")
		}
		return firstError(transactionID("id", cmp.Or(in.GetId(), "none")), requireReason(in))
	case *adminv1.CreateInstanceRequest:
		return firstError(requireValues(in.GetValues()), requireReason(in))
	case *adminv1.UpdateInstanceRequest:
		return firstError(requireValues(in.GetValues()), requireVersion(in.GetVersion()), requireReason(in))
	case *adminv1.DeleteInstanceRequest:
		return firstError(requireVersion(in.GetVersion()), requireReason(in))
	case *adminv1.SkipRequest:
		return requireReason(in)
	case *adminv1.RunScheduleRequest:
		return requireReason(in)
	case *adminv1.PauseRequest:
		s, named := in.GetScope(), 0
		for _, name := range []string{s.GetConcern(), s.GetTarget(), s.GetSchedule(), s.GetSource()} {
			if name != "" {
				named++
			}
		}
		if named != 1 || s.GetConcern() == "" && s.Partition != nil {
			return invalid("scope",
				"name exactly one Concern (optionally with a partition), storage target, change handler, schedule or source")
		}
		return firstError(notNegative("partition", int64(in.GetScope().GetPartition())), requireReason(in))
	}
	return nil
}

// checkOnce rejects a watch request that sets the once option without a starting point. Such a
// watch would start and stop at the end of the log, and return nothing.
func checkOnce(once, begins bool) error {
	if once && !begins {
		return invalid("since_ms", "a start time is required with the option once, which stops at the current end of the log")
	}
	return nil
}

func firstError(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func invalid(field, format string, args ...any) error {
	return txn.Errorf(errcode.InvalidArgument, "%s: %s", field, fmt.Sprintf(format, args...))
}

// transactionID returns an error if id is neither empty nor a valid transaction ID.
func transactionID(field, id string) error {
	if id == "" {
		return nil
	}
	if _, err := txn.ParseID(id); err != nil {
		return invalid(field, "%v", txn.AsError(err).Message)
	}
	return nil
}

func oneOf(field string, values []string, allowed ...string) error {
	for _, v := range values {
		if !slices.Contains(allowed, v) {
			return invalid(field, "%q is not allowed%s; use one of %s", v, suggest.Hint(v, allowed), strings.Join(allowed, ", "))
		}
	}
	return nil
}

func notNegative(field string, values ...int64) error {
	for _, v := range values {
		if v < 0 {
			return invalid(field, "%d is negative", v)
		}
	}
	return nil
}

// within returns an error unless value is between 1 and limit, or 0 for the default.
func within(field string, value, limit int64) error {
	if value < 0 || value > limit {
		return invalid(field, "%d is out of range; use 1 to %d", value, limit)
	}
	return nil
}

// requireFilter prevents an operator from acting on everything by accidentally omitting the filter.
func requireFilter(filtered, everything bool) error {
	if !filtered && !everything {
		return invalid("all", "specify a filter, or set this option to select everything")
	}
	return nil
}

func requireValues(values *structpb.Struct) error {
	if len(values.GetFields()) == 0 {
		return invalid("values", "give at least one field")
	}
	return nil
}

// requireVersion keeps an admin from overwriting a change that they have not seen.
func requireVersion(version uint64) error {
	if version == 0 {
		return invalid("version", "give the version with which the instance was shown")
	}
	return nil
}

// requireReason requires a reason for the audit log, except in a dry run.
func requireReason(in interface{ GetReason() string }) error {
	if dry, ok := in.(interface{ GetDryRun() bool }); ok && dry.GetDryRun() {
		return nil
	}
	if strings.TrimSpace(in.GetReason()) == "" {
		return invalid("reason", "a reason is required for the audit log")
	}
	return checkReasonLength(in)
}

func checkReasonLength(in interface{ GetReason() string }) error {
	if n := len(in.GetReason()); n > MaxReason {
		return invalid("reason", "the reason has %d bytes; the limit is %d", n, MaxReason)
	}
	return nil
}

// The default and the maximum number of elements in a page.
const (
	DefaultPage = 100
	MaxPage     = 1000
)

// PageSize validates a requested page size, and replaces 0 with DefaultPage.
func PageSize(size int32) (int, error) {
	switch {
	case size < 0 || size > MaxPage:
		return 0, txn.Errorf(errcode.InvalidArgument, "page_size %d is out of range; use 1 to %d", size, MaxPage)
	case size == 0:
		return DefaultPage, nil
	}
	return int(size), nil
}

// pageBounds returns the range of list indexes in a page. A page token is the index of the page's
// first element.
func pageBounds(size int32, token string) (from, to int, err error) {
	wanted, err := PageSize(size)
	if err != nil {
		return 0, 0, err
	}
	if token != "" {
		if from, err = strconv.Atoi(token); err != nil || from < 0 || from > math.MaxInt32 {
			return 0, 0, txn.Errorf(errcode.InvalidArgument, "page_token is invalid; use the token from the previous page")
		}
	}
	return from, from + wanted, nil
}

// page returns one page of list and the token of the next page, which is empty after the last.
func page[T any](list []T, size int32, token string) ([]T, string, error) {
	from, to, err := pageBounds(size, token)
	if err != nil {
		return nil, "", err
	}
	from, to = min(from, len(list)), min(to, len(list))
	next := ""
	if to < len(list) {
		next = strconv.Itoa(to)
	}
	return list[from:to], next, nil
}

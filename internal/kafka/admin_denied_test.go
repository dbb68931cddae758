package kafka_test

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestDeleteRecordsReportsDenials(t *testing.T) {
	t.Parallel()
	lacking := kversion.Stable()
	lacking.SetMaxKeyVersion(int16(kmsg.DeleteRecords), -1)
	for _, c := range []struct {
		name     string
		response *kerr.Error
		versions *kversion.Versions
		// code is the error code of the denial, or 0 if the error is not a denial.
		code errcode.Code
	}{
		{"ACL", kerr.TopicAuthorizationFailed, kversion.Stable(), errcode.PermissionDenied},
		{"policy", kerr.PolicyViolation, kversion.Stable(), errcode.FailedPrecondition},
		{"no API", kerr.UnknownServerError, lacking, errcode.FailedPrecondition},
		{"other error", kerr.OffsetOutOfRange, kversion.Stable(), 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			cluster := kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.MaxVersions(c.versions))
			cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DeleteRecords}, Err: c.response, Count: -1})
			admin := must[*kafka.Admin](t)(kafka.NewAdmin(kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}))
			defer admin.Close()
			err := admin.DeleteRecordsBefore(t.Context(), map[logrecord.TopicPartition]int64{{Topic: "t"}: 1})
			if denied := errors.Is(err, kafka.ErrDeleteDenied); err == nil || denied != (c.code != 0) ||
				denied && txn.CodeOf(err) != c.code {
				t.Errorf("the error is %v, want a denial with code %v", err, c.code)
			}
		})
	}
}

func TestUnavailableKeepsErrorsThatRetriesCannotFix(t *testing.T) {
	for err, want := range map[error]errcode.Code{
		errors.New("timed out"):                                        errcode.Unavailable,
		txn.Errorf(errcode.Unauthenticated, "wrong password"):          errcode.Unauthenticated,
		txn.Errorf(errcode.FailedPrecondition, "%w", kafka.ErrRefused): errcode.FailedPrecondition,
	} {
		if got := txn.CodeOf(kafka.Unavailable(err)); got != want {
			t.Errorf("%v has the code %v, want %v", err, got, want)
		}
	}
	if err := kafka.Unavailable(nil); err != nil {
		t.Errorf("success has become %v", err)
	}
}

// A client must not make the brokers replace a deleted topic with an empty one.
func TestClientsDoNotCreateTopics(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.AllowAutoTopicCreation())
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}))
	defer admin.Close()
	if _, err := admin.EndOffsets(t.Context(), []logrecord.TopicPartition{{Topic: "gone"}}); err == nil ||
		cluster.TopicInfo("gone") != nil {
		t.Errorf("asking for a missing topic has created it (error %v)", err)
	}
}

package platformfile

import platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"

// CheckValue reports whether a value, written as text, obeys a rule.
func CheckValue(text string, rule *platformv1.Rule) error {
	k := &checker{}
	k.value("", text, rule)
	return k.errs.Err()
}

// PartitionReportBytes exports partitionReportBytes to tests.
const PartitionReportBytes = partitionReportBytes

// Package verify compares the log, the processors' caches and the rows of the storage targets while the
// platform runs, and repairs instances that differ. docs/design/recovery.md#verification explains why the
// comparison is exact under load.
//
// The package must not depend on the processor or the edge. It reaches processors through a
// txnsubmit.Client.
package verify

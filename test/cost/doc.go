// Package cost pins what a request costs a whole node, in counts that do not depend on the machine's speed. The node
// runs in a child process, so that the broker and the callers do not count.
package cost

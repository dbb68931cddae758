// Package reads reads committed instances for the edge. A Reader finds them, and a Service shows them to clients: through
// ReadService, and as the direct reads of generated methods. Lists come from the primary database. See docs/design/reads.md.
//
// The package must not depend on Kafka, the processor or the database driver.
package reads

// Package job declares backfills and other bulk jobs: functions that run once for every instance of a Concern.
//
//	interest := job.New("interest-2027", func(tx txn.Tx, a *bankv1.Account) error {
//		bankv1.Accounts(tx).Deposit(a.Id, &bankv1.Amount{Value: a.Balance / 100})
//		return nil
//	}).Where("balance >= 100")
//
// List a job in platform.Application.Jobs. Start it with the command "instance job start", or name it in a schedule of
// the platform file, for example to delete old instances every night. It then runs in the processes that write to the
// primary database, in throttled batches and in key order. Each batch is one transaction, which also advances the job's
// cursor, so the job survives crashes and can be paused for any time.
//
// In each run of a job:
//
//   - An instance that exists and matches the filter from the start until the job reaches it gets the function exactly once.
//   - The function receives the instance's current state, under a lock. An instance that has been deleted, or no longer
//     matches, is skipped.
//   - A key that is created, or whose instance begins to match, after the start gets the function at most once. So
//     finish deploying the code that handles new instances before you start a backfill.
//   - The function may create instances of the job's own Concern only if the filter excludes them, as `NOT id = v2-*`
//     does for copies with that prefix. Otherwise it fails, because the job could go on to copy its copies.
//   - If the function fails or panics, or violates a constraint, none of its calls for that instance take effect. The
//     job lists the failure and continues. It pauses after 100 failures in a row. A run that ends with failures makes
//     the command "status" fail.
//
// The state of all jobs is in the built-in Concern rkcy_job. The first job adds it to the application, and then needs a
// migration and "platform update" like any new Concern.
//
// Package txn gives the rules for the function. To test a job, use concerntest.Runner.RunJob.
package job

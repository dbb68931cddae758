// Package history stores finished transactions in PostgreSQL and searches them.
//
//	r := history.NewRecorder(history.Config{Log: log, Topic: names.ResponseTopic(), Table: table, …})
//	go r.Run(ctx)
//	page, err := table.Search(ctx, history.Query{Instances: []history.Instance{{"character", key}}, Limit: 100})
//
// A Recorder reads the response topic, where each response includes its transaction. Recording is
// asynchronous, so it never delays a transaction. A record that is read twice is stored only once.
//
// The package depends on the log and its own table. It must not depend on how results are
// presented.
package history

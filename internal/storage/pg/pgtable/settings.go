package pgtable

// A database or a role can have its own defaults for PostgreSQL's settings, and a connection pooler forwards few settings of
// a session. Statements therefore either depend on no setting, or override it for their transaction. TimeZone is never
// overridden, because the defaults and triggers of an application's tables must behave as they do for its other programs.
const (
	// ExactValues is a select list that makes the text of floating-point numbers and arrays exact.
	ExactValues = `set_config('extra_float_digits', '3', true), set_config('array_nulls', 'on', true)`

	// StandardSettings overrides, for the rest of a transaction, the settings that affect how PostgreSQL prints and parses
	// values and definitions, and which rows it finds. It is for transactions that run none of the application's SQL.
	StandardSettings = `SELECT ` + ExactValues +
		`, set_config('DateStyle', 'ISO, MDY', true), set_config('IntervalStyle', 'postgres', true),
set_config('bytea_output', 'hex', true), set_config('standard_conforming_strings', 'on', true),
    set_config('quote_all_identifiers', 'off', true),
set_config('gin_fuzzy_search_limit', '0', true)`

	// ListLimits gives the remaining statements of a transaction $1 milliseconds each, on one core. It turns off JIT
	// compilation, which can take seconds for a long filter and cannot be interrupted.
	ListLimits = `SELECT set_config('statement_timeout', $1, true), set_config('jit', 'off', true),
set_config('max_parallel_workers_per_gather', '0', true)`

	// FindCitext makes the operators of the type public.citext visible for the rest of a transaction. Without them,
	// comparisons would silently use those of text, and disagree with ORDER BY.
	FindCitext = `SELECT set_config('search_path', current_setting('search_path') || ', public', true)`
)

const (
	// NoSeqScan is a select list that disables sequential scans for the rest of the transaction. A plan that still needs one
	// then looks so expensive that PostgreSQL would compile it, so JIT is disabled too.
	NoSeqScan = `set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true)`
	// BeginProbe disables sequential scans for the rest of the transaction. The planner prefers them
	// for long lists of keys, and would repeat them for every chunk. It also forces a custom plan,
	// because a plan that was cached while the table was empty may use the wrong index.
	BeginProbe = `SELECT ` + NoSeqScan + `, set_config('plan_cache_mode', 'force_custom_plan', true)`
	EndProbe   = `SET LOCAL plan_cache_mode TO DEFAULT`
)

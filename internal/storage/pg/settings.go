package pg

// A database or a role can have its own defaults for PostgreSQL's settings, and a connection pooler forwards few settings of
// a session. Statements therefore either depend on no setting, or override it for their transaction. TimeZone is never
// overridden, because the defaults and triggers of an application's tables must behave as they do for its other programs.
const (
	// exactValues is a select list that makes the text of floating-point numbers and arrays exact.
	exactValues = `set_config('extra_float_digits', '3', true), set_config('array_nulls', 'on', true)`

	// standardSettings overrides, for the rest of a transaction, the settings that affect how PostgreSQL prints and parses
	// values and definitions, and which rows it finds. It is for transactions that run none of the application's SQL.
	standardSettings = `SELECT ` + exactValues +
		`, set_config('DateStyle', 'ISO, MDY', true), set_config('IntervalStyle', 'postgres', true),
set_config('bytea_output', 'hex', true), set_config('standard_conforming_strings', 'on', true),
    set_config('quote_all_identifiers', 'off', true),
set_config('gin_fuzzy_search_limit', '0', true)`

	// listLimits gives the remaining statements of a transaction $1 milliseconds each, on one core. It turns off JIT
	// compilation, which can take seconds for a long filter and cannot be interrupted.
	listLimits = `SELECT set_config('statement_timeout', $1, true), set_config('jit', 'off', true),
set_config('max_parallel_workers_per_gather', '0', true)`

	// findCitext makes the operators of the type public.citext visible for the rest of a transaction. Without them,
	// comparisons would silently use those of text, and disagree with ORDER BY.
	findCitext = `SELECT set_config('search_path', current_setting('search_path') || ', public', true)`
)

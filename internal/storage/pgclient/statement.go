package pgclient

import (
	"regexp"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Statement is one statement of a script that a user wrote.
type Statement struct {
	// Text is the statement without leading comments and without its semicolon.
	Text string
	// outline is the normalized text for pattern matching: the tokens in upper case, each followed by a
	// space. Comments are omitted, and each string or quoted identifier is replaced by "?".
	outline string
}

var (
	// sqlToken matches the next token. For a block comment or a dollar-quoted string, it matches only
	// the opening delimiter.
	sqlToken = regexp.MustCompile(
		`(?s)^(?:\s+|--[^\r\n]*|/\*|[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|\$(?:[\pL_][\pL\d_]*)?\$|[\pL\d_][\pL\d_$]*|.)`)

	// sessionCommand matches the outline of a statement whose effect outlasts its transaction, unless
	// transactionCommand matches too.
	sessionCommand     = regexp.MustCompile(`^(?:SET|LISTEN|PREPARE|CREATE (?:OR REPLACE )?(?:GLOBAL |LOCAL )?TEMP(?:ORARY)?) `)
	transactionCommand = regexp.MustCompile(`^SET (?:LOCAL|CONSTRAINTS|TRANSACTION) |^PREPARE TRANSACTION \? |^CREATE .* ON COMMIT DROP `)

	// sessionCall matches a function call whose effect outlasts its transaction. It matches set_config
	// only if the arguments have no parentheses.
	sessionCall      = regexp.MustCompile(`\bSET_CONFIG \( [^()]* , FALSE \)|\bPG_(?:TRY_)?ADVISORY_LOCK(?:_SHARED)? \(`)
	innerParentheses = regexp.MustCompile(`\([^()]*\)`)
)

// SplitStatements returns the nonempty statements of a script. It does not validate them.
func SplitStatements(script string) (all []Statement) {
	var outline strings.Builder
	start := 0
	finish := func(end int) {
		if outline.Len() > 0 {
			all = append(all, Statement{strings.TrimSpace(script[start:end]), outline.String()})
		}
		outline.Reset()
	}
	for at := 0; at < len(script); {
		if outline.Len() == 0 {
			start = at
		}
		token := NextToken(script[at:])
		switch {
		case token == ";":
			finish(at)
		case IsBlank(token):
		case token[0] == '$', strings.ContainsAny(token, `'"`):
			outline.WriteString("? ")
		default:
			outline.WriteString(strings.ToUpper(token) + " ")
		}
		at += len(token)
	}
	finish(len(script))
	return all
}

// IsBlank reports whether a token is white space or a comment.
func IsBlank(token string) bool {
	return strings.TrimSpace(token) == "" || strings.HasPrefix(token, "--") || strings.HasPrefix(token, "/*")
}

// NextToken returns the token at the start of s, which must not be empty.
func NextToken(s string) string {
	token := sqlToken.FindString(s)
	switch {
	case token == "/*": // block comments nest
		for at, depth := 2, 1; at+2 <= len(s); at++ {
			switch s[at : at+2] {
			case "/*":
				depth, at = depth+1, at+1
			case "*/":
				depth, at = depth-1, at+1
			}
			if depth == 0 {
				return s[:at+1]
			}
		}
		return "/" // unterminated, so leave it for the server to reject
	case len(token) > 1 && token[0] == '$':
		if n := strings.Index(s[len(token):], token); n >= 0 {
			return s[:n+2*len(token)]
		}
	}
	return token
}

// changesSession reports whether the effect of s outlasts its transaction.
func (s Statement) changesSession() bool {
	for outline := s.outline; !sessionCall.MatchString(outline); outline = innerParentheses.ReplaceAllString(outline, "?") {
		if !innerParentheses.MatchString(outline) {
			return sessionCommand.MatchString(s.outline) && !transactionCommand.MatchString(s.outline)
		}
	}
	return true
}

// RejectSessionState returns an error if a script changes the state of its session. Behind a pooler,
// that state would apply to other clients, and not to the script's later transactions. The bodies of
// functions and DO blocks are not examined.
func RejectSessionState(script string) error {
	for _, s := range SplitStatements(script) {
		if s.changesSession() {
			return txn.Errorf(errcode.FailedPrecondition,
				"the statement %.80q changes the session, which a connection pooler shares with other clients; "+
					"use SET LOCAL, set_config(…, true), pg_advisory_xact_lock or ON COMMIT DROP, or connect to PostgreSQL directly",
				s.Text)
		}
	}
	return nil
}

// Outline returns the tokens of s in upper case, each followed by a space. Comments are omitted, and each string or
// quoted identifier is replaced by "?".
func (s Statement) Outline() string { return s.outline }

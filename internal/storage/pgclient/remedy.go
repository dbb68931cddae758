package pgclient

import (
	"cmp"
	"context"
	"crypto/x509"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// alertOp is the net.OpError.Op with which crypto/tls reports an alert from the peer. Alerts have
// no exported error type.
const alertOp = "remote error"

const passwordRemedy = "supply the right password in the DSN, in a file named by its password_file=FILE parameter, or in PGPASSWORD"

// connectRemedy returns the remedy for an authentication or TLS failure, or for a DSN that a pooler
// rejects. It returns "" for any other error.
func connectRemedy(err error) string {
	if remedy, rejected := poolerRemedy(err); rejected {
		return remedy
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		switch e.Code {
		case "28P01":
			return passwordRemedy
		case "28000":
			return hbaRemedy(err)
		}
		return ""
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the server's certificate was signed by an untrusted authority: set sslrootcert=FILE in the DSN to its CA certificate"
	}
	if _, ok := errors.AsType[x509.HostnameError](err); ok {
		return "the server's certificate is for another name: use a host name in the DSN that the certificate lists"
	}
	if _, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return "the server's certificate is invalid or expired: install another certificate on the server"
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == alertOp {
		return "the server rejected the client certificate (sslcert=FILE in the DSN): " +
			"it must be unexpired and signed by an authority in the server's ssl_ca_file"
	}
	if strings.Contains(err.Error(), "server refused TLS connection") {
		return "the server does not support TLS, which the DSN's sslmode requires: enable it on the server (ssl = on)"
	}
	return ""
}

// hbaRemedy returns the remedy when pg_hba.conf rejects a connection. The server's message is
// localized, so the cause is inferred from the connection's TLS settings.
func hbaRemedy(err error) string {
	const says = "; see the server's pg_hba.conf for this role's requirements"
	e, ok := errors.AsType[*pgconn.ConnectError](err)
	switch {
	case ok && e.Config.TLSConfig == nil:
		return "the connection was not encrypted: if the server requires TLS, add sslmode=verify-full&sslrootcert=FILE to the DSN" + says
	case ok && len(e.Config.TLSConfig.Certificates) == 0:
		return "no client certificate was sent: if the server requires one, add sslcert=FILE&sslkey=FILE to the DSN" + says
	case ok:
		return "the common name of the client certificate (sslcert=FILE in the DSN) must be the role name" + says
	}
	return strings.TrimPrefix(says, "; ")
}

// outageError marks a driver error for which isOutage is true. It does not change the message.
type outageError struct{ error }

func (e outageError) Unwrap() error { return e.error }

// isOutage reports whether a driver error means that the connection could not be established, was
// lost or timed out. Unlike Classify, it does not treat unrecognized errors as outages.
func isOutage(err error) bool {
	if _, ok := errors.AsType[*pgconn.ConnectError](err); ok {
		return true
	}
	if _, ok := errors.AsType[*pgconn.PgError](err); ok {
		return Classify(err) == ClassUnavailable
	}
	_, network := errors.AsType[*net.OpError](err)
	return network || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, pgconn.ErrConnClosed)
}

// IsDisconnect reports whether a statement failed because its connection was lost. It excludes
// errors that leave the session open, such as a missing file, which isOutage cannot distinguish
// from a failing server.
func IsDisconnect(err error) bool {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		severity := cmp.Or(e.SeverityUnlocalized, e.Severity)
		return severity == "FATAL" || severity == "PANIC"
	}
	return isOutage(err) || errors.Is(err, driver.ErrBadConn)
}

// StatementError assigns a code to the error of a statement: errcode.Unavailable if the connection
// was lost, and errcode.FailedPrecondition otherwise.
func StatementError(err error) error {
	if IsDisconnect(err) {
		return Unavailable(err)
	}
	return txn.Errorf(errcode.FailedPrecondition, "%w", err)
}

// CodeOf is like txn.CodeOf, but if err has no code and was caused by a database outage, it returns
// errcode.Unavailable, or errcode.Unauthenticated for a rejected login. Any query can fail that way.
func CodeOf(err error) errcode.Code {
	_, coded := errors.AsType[*txn.Error](err)
	if _, outage := errors.AsType[outageError](err); outage && !coded {
		err = Unavailable(err)
	}
	return txn.CodeOf(err)
}

// IsUnavailable reports whether err means that the database could not be queried, because it is
// unavailable (errcode.Unavailable) or rejected the login (errcode.Unauthenticated).
func IsUnavailable(err error) bool {
	code := CodeOf(err)
	return code == errcode.Unavailable || code == errcode.Unauthenticated
}

// Unavailable wraps err so that IsUnavailable reports true for it.
func Unavailable(err error) error {
	code := errcode.Unavailable
	if connectRemedy(err) != "" {
		code = errcode.Unauthenticated
	}
	return txn.Errorf(code, "%w", err)
}

// newFrontend makes the driver report why a server rejected the client certificate. In TLS 1.3, the
// client finishes its handshake before the server verifies the certificate (RFC 8446, section 2).
// The server may therefore have sent an alert and closed the connection by the time of the first
// write. In that case the write fails, and the alert is still waiting to be read.
func newFrontend(r io.Reader, w io.Writer) *pgproto3.Frontend {
	return pgproto3.NewFrontend(r, &alertWriter{Writer: w, from: r})
}

type alertWriter struct {
	io.Writer
	from  io.Reader
	later bool // the first message has been written
}

func (f *alertWriter) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	if err != nil && !f.later {
		_, said := f.from.Read(make([]byte, 1)) // the connection is closed, so this does not block
		if alert, ok := errors.AsType[*net.OpError](said); ok && alert.Op == alertOp {
			return n, said
		}
	}
	f.later = true
	return n, err
}

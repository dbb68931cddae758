package postgres

import (
	"crypto/x509"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// alertOp is the operation of an error that the other side has sent (crypto/tls), which
// has no type of its own.
const alertOp = "remote error"

// refusal says what to do about a server that is there and does not let this program
// in, or that this program does not trust; "" about any other error.
func refusal(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		switch e.Code {
		case "28P01":
			return "give the right password in the address, in a file that its password_file=FILE names, or in PGPASSWORD"
		case "28000":
			return barred(err)
		}
		return ""
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "the server's certificate is of another authority: sslrootcert=FILE in the address names those that are trusted"
	}
	if _, ok := errors.AsType[x509.HostnameError](err); ok {
		return "the server's certificate is for another name: the address has to use a name that is in it"
	}
	if _, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return "the server has to be given another certificate"
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == alertOp {
		return "the server does not take the certificate that sslcert=FILE in the address names: it has to be of an authority of the server's ssl_ca_file, and not out of date"
	}
	if strings.Contains(err.Error(), "server refused TLS connection") {
		return "the server does not speak TLS, which sslmode in the address asks for: turn it on there (ssl = on)"
	}
	return ""
}

// barred is about a role for which the server has no entry in pg_hba.conf that fits.
// Its words depend on its language, so what this program tried tells what is missing.
func barred(err error) string {
	const says = "; pg_hba.conf of the server says what it wants of this role"
	e, ok := errors.AsType[*pgconn.ConnectError](err)
	switch {
	case ok && e.Config.TLSConfig == nil:
		return "the connection was not encrypted: if the server wants TLS, put sslmode=verify-full&sslrootcert=FILE into the address" + says
	case ok && len(e.Config.TLSConfig.Certificates) == 0:
		return "no certificate was shown: if the server wants one, name it with sslcert=FILE&sslkey=FILE in the address" + says
	case ok:
		return "the common name of the certificate that sslcert=FILE in the address names has to be that of the role" + says
	}
	return strings.TrimPrefix(says, "; ")
}

// Unasked reports whether an error says that the database could not be asked: it is
// away (errcode.Unavailable), or does not let this program in
// (errcode.Unauthenticated).
func Unasked(err error) bool {
	code := txn.CodeOf(err)
	return code == errcode.Unavailable || code == errcode.Unauthenticated
}

// unasked returns an error for which Unasked holds.
func unasked(err error) error {
	code := errcode.Unavailable
	if refusal(err) != "" {
		code = errcode.Unauthenticated
	}
	return txn.Errorf(code, "%w", err)
}

// newFrontend makes the driver say why a server has refused a certificate. In TLS 1.3
// the client's handshake is over before the server has looked at what the client
// showed (RFC 8446, section 2), so the refusal may have come, and the connection be
// closed, when the first message is written. Then the reason waits to be read.
func newFrontend(r io.Reader, w io.Writer) *pgproto3.Frontend {
	return pgproto3.NewFrontend(r, &farewell{Writer: w, from: r})
}

type farewell struct {
	io.Writer
	from  io.Reader
	later bool // the first message has been written
}

func (f *farewell) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	if err != nil && !f.later {
		_, said := f.from.Read(make([]byte, 1)) // of a closed connection: it does not wait
		if alert, ok := errors.AsType[*net.OpError](said); ok && alert.Op == alertOp {
			return n, said
		}
	}
	f.later = true
	return n, err
}

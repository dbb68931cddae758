// Command vulndb uses govulncheck to find reachable vulnerabilities in dependencies. It builds the
// Go vulnerability database from the module golang.org/x/vulndb, so that CI uses a pinned version
// and needs only the module proxy.
//
//	vulndb make DIR                    the version in pin.txt
//	vulndb -version latest make DIR    another version; prints its pin.txt line
//	vulndb check PROGRAM URL PATTERN...   run govulncheck with a database
//
// Vulnerabilities that are listed in accepted.txt, with a reason, are reported but do not fail the
// check.
package main

import (
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
)

// pin identifies the version of golang.org/x/vulndb from which the vulnerability database is built by default. It
// is one line in the format of go.sum: module, version and checksum.
//
//go:embed pin.txt
var pin string

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "vulndb:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	flags := flag.NewFlagSet("vulndb", flag.ContinueOnError)
	version := flags.String("version", "",
		"version of the golang.org/x/vulndb module to use, or \"latest\" (default: the version in pin.txt)")
	if err := flags.Parse(args); errors.Is(err, flag.ErrHelp) {
		return nil
	} else if err != nil {
		return err
	}
	switch {
	case flags.NArg() == 2 && flags.Arg(0) == "make":
		return makeDatabase(*version, flags.Arg(1))
	case flags.NArg() > 3 && flags.Arg(0) == "check":
		list, err := readAccepted(accepted)
		if err != nil {
			return err
		}
		return check(os.Stdout, list, flags.Arg(1), flags.Arg(2), flags.Args()[3:]...)
	default:
		return errors.New("usage: vulndb [-version VERSION] make DIR | check PROGRAM URL PATTERN [PATTERN]")
	}
}

func makeDatabase(version, folder string) error {
	fields := strings.Fields(pin)
	if len(fields) != 3 {
		return errors.New("pin.txt must contain a module, a version and a checksum")
	}
	module, wanted, sum := fields[0], fields[1], fields[2]
	if version != "" && version != wanted {
		wanted, sum = version, ""
	}
	d, err := download(module, wanted)
	if err != nil {
		return err
	}
	if sum == "" {
		fmt.Printf("%s %s %s\n", module, d.Version, d.Sum)
	} else if d.Sum != sum {
		return fmt.Errorf("%s@%s has checksum %s, but pin.txt has %s", module, wanted, d.Sum, sum)
	}
	taken, err := d.time()
	if err != nil {
		return err
	}
	n, err := layOut(os.DirFS(d.Dir), taken, folder)
	if err != nil {
		return err
	}
	// An empty database would report no vulnerabilities and pass.
	if n < 1000 {
		return fmt.Errorf("%s@%s has only %d entries; check whether data/osv has moved", module, d.Version, n)
	}
	return nil
}

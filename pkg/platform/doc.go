// Package platform describes an application. An [Application] lists its Concerns, services and tables, and
// [github.com/rocketcycle/rocketcycle/pkg/platform/cli.Main] runs it, with a complete command line:
//
//	func main() {
//		os.Exit(cli.Main(platform.Application{
//			Name:         "bank",
//			Concerns:     []platform.Concern{bankv1.NewAccount(Account{})},
//			Services:     []platform.Service{bankv1.NewBankService(Bank{})},
//			Migrations:   migrations,   // an fs.FS with 00001_account.sql
//			PlatformFile: platformFile, // the embedded platform.yaml
//			Embedded:     embedded.Servers{},
//		}))
//	}
//
// The program then has the commands "run", "platform update" and "edge …", as well as commands for
// operators. Run it with --help to list them.
//
// # Where to go next
//
// Applications use these packages, in about this order:
//
//   - [github.com/rocketcycle/rocketcycle/pkg/concern]: the handlers of commands, each of which changes one instance
//   - [github.com/rocketcycle/rocketcycle/pkg/txn]: transactions and sagas, which call commands, and errors
//   - [github.com/rocketcycle/rocketcycle/pkg/concern/concerntest]: tests of both, without a server
//   - [github.com/rocketcycle/rocketcycle/pkg/edge/client]: calls from other Go programs
//   - [github.com/rocketcycle/rocketcycle/pkg/storage/postgres]: SQL queries
//   - [github.com/rocketcycle/rocketcycle/pkg/job]: backfills and other bulk jobs
//   - [github.com/rocketcycle/rocketcycle/pkg/platform/platformtest]: tests of the whole application
//
// To react to committed changes, see [OnChange].
package platform

// Package platform runs an application. An [Application] lists its Concerns, services and tables,
// and [Main] turns it into a complete command line:
//
//	func main() {
//		os.Exit(platform.Main(platform.Application{
//			Name: "bank",
//			Concerns: []platform.Concern{
//				{Definition: bankv1.NewAccount(logic.Account{}), Mapping: bankv1.AccountMapping()},
//			},
//			Services:     services, // func(txn.Runner) []edge.Service
//			Service:      bankv1.File_bank_v1_service_proto.Services().ByName("BankService"),
//			Migrations:   migrations,   // an fs.FS with 00001_account.sql
//			PlatformFile: platformFile, // the embedded platform.yaml
//			Embedded:     embedded.Servers{},
//		}))
//	}
//
// The program then has the commands "run", "platform update" and "edge …", as well as commands for
// operators. Run it with --help to list them.
package platform

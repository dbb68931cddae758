// Package cli turns a platform.Application into a program:
//
//	func main() { os.Exit(cli.Main(application())) }
//
// The program has the commands "run", "platform update" and "edge …", as well as commands for operators. Run it with
// --help to list them. The application's own commands can find a running platform with [LocalRun].
package cli

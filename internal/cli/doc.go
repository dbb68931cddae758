// Package cli implements the command line of an application, and of the rkcy tool. An
// application reaches it through pkg/platform, and gets these commands:
//
//	APP run [--embedded]              run all roles, in one process or with a child per role
//	APP process|storage|admin|portal  run one role; "APP edge serve" runs an edge
//	APP platform update|show          publish and show the platform file
//	APP db migrate|status             create and check the tables
//	APP edge …                        call any RPC of the application (package edgecmd)
//	APP status|doctor                 show the running processes and their problems
//	APP watch|decode|dead-letters     decode the records in the topics
//	APP txn …, APP instance …         inspect transactions, locks and instances
//	APP completion                    generate shell completions
//
// The exit code is 0 on success, 2 for a usage error, 3 if the request was rejected, 4 if a
// server is unavailable, 130 after an interrupt during startup, and 1 for any other error.
package cli

// Package cli implements the command line of an application, which reaches it through pkg/platform, and
// gets these commands:
//
//	APP run [--embedded|--role ROLE]  run all roles, or some of them
//	APP edge …                        call any RPC of the application (package edgecmd)
//	APP platform|config|db …          set up and change the platform
//	APP status|watch                  show the running processes, their problems and their records
//	APP txn|instance …                inspect transactions, locks and instances
//	APP dead-letters|schedule|log …   operate the platform
//
// The exit code is 0 on success, 2 for a usage error, 3 if the request was rejected, 4 if a
// server is unavailable, 130 after an interrupt during startup, and 1 for any other error.
package cli

// Package devpostgres runs a real PostgreSQL server for development and tests. It uses installed
// binaries of version 15 or newer, and otherwise downloads binaries to the user's cache directory.
//
// A server listens only on the loopback interface and requires a random password, which is stored
// next to the data. It stops with the process that started it; on Linux, it does so even if that
// process is killed. A data directory can be reused after a crash, but not while another server is
// using it.
//
//	DataDir/
//	  data/       created atomically from the output of initdb
//	  password    superuser password, mode 0600
//	  lock        held by the process that runs the server
//	  server.log  log of the current run
//	  server.log.old
//	  tls/        certificates and pg_hba.conf, for a TLS-only server
//
// PostgreSQL refuses to run as root, so a root process runs it as the user "postgres" or "nobody".
// That user must be able to reach the directory.
package devpostgres

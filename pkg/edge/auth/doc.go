// Package auth tells who calls an edge, and what they may do.
//
// A caller shows one of: a JWT, signed with a key of a JWKS file or URL; an API
// key, whose hash is in a file; a client certificate, whose name is in the same
// file. It becomes a Principal with a name and a Role. Roles are ordered: each
// may do what the ones before it may.
//
//	viewer     reads
//	submitter  and runs transactions
//	operator   and acts on what runs: cancel, retry, pause, redrive, purge
//	admin      and changes the platform
//
// The package decides who somebody is. What a method asks for is said by its
// option rkcy.edge.v1.method.role, and enforced by package edge, which is the
// only place that does.
//
//	a, err := auth.New(auth.Config{KeyFile: "keys.txt", JWT: auth.JWT{JWKS: "https://id.example/jwks", Audience: "rpg"}})
//	defer a.Close()
//	server, err := edge.New(edge.Config{Authenticator: a}, services...)
//
// Files are read again when they change. Errors are of errcode.Unauthenticated, or
// errcode.Unavailable where nobody can be recognized at the moment; they never have
// what was shown.
//
// It imports package txn, and knows neither Kafka nor gRPC.
package auth

// Package rkcyimpl is the support library of the code that protoc-gen-rkcy generates. Applications do not call it, and
// its API changes together with the generator.
//
// Use the generated code instead. For example, this call of a generated method is implemented with [AsCaller] and
// [UpdatePayload]:
//
//	bankv1.Accounts(tx).AsCaller().Update(account, "nickname")
//
// The package also holds the description of a [Concern] that generated code fills in and the platform reads.
//
// The API for applications is in the packages txn, concern and service.
package rkcyimpl

// Package service describes the gRPC services of an application, and helps their hand-written methods check requests.
//
// The code generator writes a constructor that returns the [Definition] of each service with functions:
//
//	Services: []platform.Service{bankv1.NewBankService(Bank{})},
//
// A method that creates or updates an instance can treat its request as the generated methods do, with [Require],
// [UpdatePaths] and [WithKey]:
//
//	func (Bank) Open(tx txn.Tx, in *bankv1.OpenRequest) (*bankv1.Account, error) {
//		if err := service.Require("account.owner", in.GetAccount().GetOwner()); err != nil {
//			return nil, err
//		}
//		return bankv1.Accounts(tx).Create(service.WithKey(tx, in.GetAccount(), "id")).Get()
//	}
//
// Package txn explains how to write functions, package edge how services are served, and package edgetest how to test
// them.
package service

// Package accountstest lets a test act as a user who has signed up with package accounts:
//
//	p := platformtest.Start(t, platformtest.Config{Application: application()})
//	ann := accountstest.SignUp(t, p, accountstest.Form{Name: "ann"})
//	tickets := pb.NewTicketsServiceClient(p.Clients().As(ann.Token).GRPC())
package accountstest

package job_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// This job pays interest on the larger accounts. It belongs in platform.Application.Jobs.
func ExampleNew() {
	interest := job.New("interest-2027", func(tx txn.Tx, a *account.Account) error {
		account.Accounts(tx).Credit(a.Id, &account.Amount{Value: a.Balance / 100})
		return nil
	}).Where("balance >= 100")

	fmt.Println(interest.Name, interest.Message)
	// Output: interest-2027 golden.account.Account
}

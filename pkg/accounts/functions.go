package accounts

import (
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// The names of the functions, which are stored in the log. A function needs a new name if an older processor would
// misread its new input.
const (
	signUpFunction        = "rkcy.accounts.v1.SignUp"
	requestSignUpFunction = "rkcy.accounts.v1.RequestSignUp"
	finishSignUpFunction  = "rkcy.accounts.v1.FinishSignUp"
	lookupFunction        = "rkcy.accounts.v1.Lookup"
	passwordFunction      = "rkcy.accounts.v1.UsePassword" //nolint:gosec // a name, not a credential
	refreshFunction       = "rkcy.accounts.v1.Refresh"
	logOutFunction        = "rkcy.accounts.v1.LogOut"
	changeFunction        = "rkcy.accounts.v1.Change"
	mailFunction          = "rkcy.accounts.v1.AddLink"
	inspectFunction       = "rkcy.accounts.v1.InspectLink"
	confirmFunction       = "rkcy.accounts.v1.Confirm"
	resetFunction         = "rkcy.accounts.v1.Reset"
	unlockFunction        = "rkcy.accounts.v1.Unlock"
	identityFunction      = "rkcy.accounts.v1.UseIdentity"
)

// functions has the transactions behind the routes. Each follows its route, which is a method of server. No client can
// call them, so they trust the edge. They get and return only hashes, because their requests and results are recorded.
type functions struct {
	onSignUp    func(txn.Tx, User, map[string]string) error
	onDelete    func(txn.Tx, User) error
	maxLoginAge time.Duration
}

func (f functions) all() []txn.Function {
	all := []txn.Function{
		txn.NewFunction(signUpFunction, f.signUp),
		txn.NewFunction(requestSignUpFunction, f.requestSignUp),
		txn.NewFunction(finishSignUpFunction, f.finishSignUp),
		txn.NewFunction(lookupFunction, f.lookup),
		txn.NewFunction(passwordFunction, f.usePassword),
		txn.NewFunction(refreshFunction, f.refresh),
		txn.NewFunction(logOutFunction, f.logOut),
		txn.NewFunction(changeFunction, f.change),
		txn.NewFunction(mailFunction, f.addLink),
		txn.NewFunction(inspectFunction, f.inspectLink),
		txn.NewFunction(confirmFunction, f.confirm),
		txn.NewFunction(resetFunction, f.reset),
		txn.NewFunction(unlockFunction, f.unlock),
		txn.NewFunction(identityFunction, f.useIdentity),
	}
	for i := range all {
		all[i].ReadOnly = isReadOnly(all[i].Name)
	}
	return all
}

func isReadOnly(function string) bool {
	return function == lookupFunction || function == inspectFunction
}

func stepOf(function string, in proto.Message) txn.TypedStep[*pb.Outcome] {
	return txn.Invoke[*pb.Outcome](txn.Function{Name: function, ReadOnly: isReadOnly(function)}, in)
}

func refuse(refusal pb.Outcome_Refusal) (*pb.Outcome, error) {
	return &pb.Outcome{Refusal: refusal}, nil
}

// refuseIfMissing turns the error of reading an instance into the result of a function.
func refuseIfMissing(err error, refusal pb.Outcome_Refusal) (*pb.Outcome, error) {
	if isNotFound(err) {
		return refuse(refusal)
	}
	return nil, err
}

func tooMany(wait time.Duration) *pb.Outcome {
	return &pb.Outcome{Refusal: pb.Outcome_TOO_MANY_ATTEMPTS, WaitMs: wait.Milliseconds()} //nolint:forbidigo // errTooMany rounds up
}

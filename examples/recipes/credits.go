package recipes

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/credits/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/publichttp"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Application sells prepaid credits. It accepts the webhooks that are signed with providerSecret. client is nil except
// in tests.
func Application(client *http.Client, providerSecret string) platform.Application {
	if client == nil {
		client = publichttp.NewClient()
	}
	credits := pb.NewCreditsService(Credits{})
	credits.Routes = []service.Route{{Pattern: "POST /webhooks/payments", Public: true, Handler: payments(providerSecret)}}
	return platform.Application{
		Name:     "credits",
		Concerns: []platform.Concern{pb.NewAccount(Account{Client: client}), pb.NewPaymentEvent(nil), pb.NewStatement(nil)},
		Services: []platform.Service{credits},
	}
}

func payments(secret string) func(txn.Runner) http.Handler {
	return func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(r.Body)
			if err != nil || secret == "" || !hmac.Equal([]byte(r.Header.Get("X-Signature")), []byte(sign(secret, body))) {
				http.Error(w, "invalid signature", http.StatusUnauthorized)
				return
			}
			var header struct{ ID, Type string } // the other fields depend on the type
			if json.Unmarshal(body, &header) == nil && header.Type != "payment.succeeded" {
				slog.InfoContext(r.Context(), "ignoring a webhook", "event", header.ID, "type", header.Type)
				return
			}
			event := &pb.PaymentEvent{}
			if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, event); err != nil {
				http.Error(w, "invalid event", http.StatusBadRequest)
				return
			}
			_, err = txn.Do(r.Context(), runner, pb.CreditsServiceRecordPayment(event))
			if txn.CodeOf(err) == errcode.InvalidArgument { // such as an account that is too long for a key, or has a NUL
				event.Account = fmt.Sprintf("%.100q", event.GetAccount()) // shortened and escaped, it can be stored
				event.NeedsReview = true
				_, err = txn.Do(r.Context(), runner, pb.CreditsServiceRecordPayment(event))
			}
			if err != nil {
				slog.ErrorContext(r.Context(), "cannot record a payment", "event", event.GetId(), "error", err)
				http.Error(w, "try again", http.StatusServiceUnavailable)
			}
		})
	}
}

// Credits implements pb.CreditsServiceHandler.
type Credits struct{}

func (Credits) Spend(tx txn.Tx, in *pb.SpendRequest) (*pb.Account, error) {
	accounts, id := pb.Accounts(tx), in.GetAccount()
	account, err := accounts.Add(id, &pb.Amount{Value: -in.GetAmount()}).Get()
	if err != nil {
		return nil, err
	}
	accounts.ScheduleCall(id, "", pb.AccountPostBalance(id, &pb.Amount{Value: account.GetBalance()}))
	return account, nil
}

func (Credits) RecordPayment(tx txn.Tx, event *pb.PaymentEvent) (*emptypb.Empty, error) {
	event.Received = timestamppb.New(tx.Now())
	event.NeedsReview = event.GetNeedsReview() || event.GetAccount() == ""
	_, err := pb.PaymentEvents(tx).Create(event).Get()
	if txn.CodeOf(err) == errcode.AlreadyExists { // the provider has sent it before
		return &emptypb.Empty{}, nil
	} else if err != nil || event.GetNeedsReview() {
		return &emptypb.Empty{}, err
	}
	_, err = pb.Accounts(tx).Add(event.GetAccount(), &pb.Amount{Value: event.GetAmount()}).Get()
	if txn.CodeOf(err) == errcode.NotFound { // the customer has paid, and no retry would find the account
		_, err = pb.PaymentEvents(tx).Update(&pb.PaymentEvent{Id: event.GetId(), NeedsReview: true}, "needs_review").Get()
	}
	return &emptypb.Empty{}, err
}

func (Credits) CreateKey(tx txn.Tx, in *pb.CreateKeyRequest) (*pb.Secret, error) {
	key := fmt.Sprintf("sk_%016x%016x", tx.Rand().Uint64(), tx.Rand().Uint64())
	hash := sha256.Sum256([]byte(key))
	pb.Accounts(tx).Update(&pb.Account{Id: in.GetAccount(), KeyHash: hex.EncodeToString(hash[:])}, "key_hash")
	return &pb.Secret{Key: key}, nil
}

func (Credits) DeleteAccount(tx txn.Tx, in *pb.DeleteAccountRequest) (*emptypb.Empty, error) {
	accounts, statements, id := pb.Accounts(tx), pb.Statements(tx), in.GetAccount()
	keys, err := statements.ByAccount(id).Limit(100).Keys().Get()
	if err != nil {
		return nil, err
	}
	if len(keys) == 0 {
		accounts.Delete(id)
		return &emptypb.Empty{}, nil
	}
	for i, size := 0, 0; i < len(keys) && size < 1<<20; i++ {
		deleted, err := statements.Delete(keys[i]).Get()
		if err != nil {
			return nil, err
		}
		size += proto.Size(deleted)
	}
	accounts.ScheduleCall(id, "delete", pb.CreditsServiceDeleteAccount(in))
	return &emptypb.Empty{}, nil
}

// Account implements pb.AccountHandler.
type Account struct{ Client *http.Client }

func (Account) Add(_ concern.Context, a *pb.Account, in *pb.Amount) (*pb.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (h Account) PostBalance(call concern.Call, a *pb.Account, in *pb.Amount) (*emptypb.Empty, error) {
	body, err := json.Marshal(map[string]any{"id": call.IdempotencyKey(), "balance": in.GetValue()})
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(call, http.MethodPost, a.GetWebhookUrl(), bytes.NewReader(body))
	if err != nil || request.URL.Scheme != "https" {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the account has no https URL") // this ends the retries
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-Signature", sign(a.GetWebhookSecret(), body))
	response, err := h.Client.Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode >= 300 {
		return nil, fmt.Errorf("the webhook has responded with %d", response.StatusCode)
	}
	return &emptypb.Empty{}, nil
}

func sign(secret string, body []byte) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	return hex.EncodeToString(mac.Sum(nil))
}

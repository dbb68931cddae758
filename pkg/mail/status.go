package mail

import (
	"errors"
	"sync"
	"time"
)

// refusalsToReport is how many recipients in a row must be refused before that is more than users' typos.
const refusalsToReport = 3

// Status says whether mail gets through. The platform shows it in "status".
type Status struct {
	// Failure is the error of the latest attempt, if that was the fault of the server or of the settings.
	Failure error
	// Since is when such attempts began to fail.
	Since time.Time
	// Refusal is the latest error, if the server has refused several recipients in a row. Some servers answer that way to
	// a sender whom they do not serve.
	Refusal error
}

// Status returns the sender's state in this process.
func (s *Sender) Status() Status {
	s.health.mu.Lock()
	defer s.health.mu.Unlock()
	return s.health.status
}

// health derives a Status from the results of attempts.
type health struct {
	mu       sync.Mutex
	status   Status
	refusals int
}

func (h *health) record(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case err == nil:
		h.status = Status{}
		h.refusals = 0
	case errors.Is(err, ErrRecipient):
		h.refuse(err)
	case !errors.Is(err, errDeferred): // a deferred mail counts only when it is given up
		h.fail(err)
	}
}

// recordLoss notes a mail that is given up.
func (h *health) recordLoss(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if errors.Is(err, errDeferred) {
		h.refuse(err)
	}
}

func (h *health) recordProbe(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		h.fail(err)
	} else if errors.Is(h.status.Failure, errConnecting) { // a probe does not show that the server takes a mail
		h.status = Status{Refusal: h.status.Refusal}
	}
}

func (h *health) fail(err error) {
	if h.status.Failure == nil {
		h.status.Since = time.Now()
	}
	h.status.Failure = err
}

func (h *health) refuse(err error) {
	h.refusals++
	if h.refusals >= refusalsToReport {
		h.status.Refusal = err
	}
}

package highwater

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// nodeTimeoutMin is the shortest timeout that a node accepts.
	nodeTimeoutMin = 10 * time.Millisecond
	// responseMarginMax is the most time for a response to arrive after the node's own timeout.
	responseMarginMax = 250 * time.Millisecond
	backoffFirst      = 20 * time.Millisecond
	backoffMax        = 500 * time.Millisecond
	retryAfterMax     = time.Minute
)

// number is an integer that a node sends as a JSON number or as a string of digits.
type number uint64

func (n *number) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		return nil
	}
	value, err := strconv.ParseUint(strings.Trim(string(text), `"`), 10, 64)
	*n = number(value)
	return err
}

// problem is a node's error response.
type problem struct {
	Code         string  `json:"code"`
	Outcome      Outcome `json:"outcome"`
	Retryable    bool    `json:"retryable"`
	Detail       string  `json:"detail"`
	Hint         string  `json:"hint"`
	IDsPerSecond number  `json:"ids_per_second"`
	LeaseMax     number  `json:"lease_max"`
}

type failureKind int

// Only a rejection is final. The other failures may be retried.
const (
	rejected failureKind = iota
	notApplied
	maybeApplied
)

// failure is the result of an attempt that did not succeed.
type failure struct {
	kind       failureKind
	message    string
	hint       string
	status     int
	problem    *problem
	retryAfter time.Duration
	cause      error
	// isFenced marks a rejection that ends the call with ErrFenced.
	isFenced bool
}

func (f *failure) code() string {
	if f.problem == nil {
		return ""
	}
	return f.problem.Code
}

// isOutage reports whether the attempt failed because of the network, DNS or a wrong address.
func (f *failure) isOutage() bool {
	return f.kind != rejected && (f.status == 0 || f.hint == lookupHint)
}

func (f *failure) toError(kind error) *Error {
	if f.isFenced {
		kind = ErrFenced
	}
	return &Error{Code: f.code(), kind: kind, message: f.message + "; " + f.hint, problem: f.problem, cause: f.cause}
}

// backoff returns how long to leave the node alone.
func (f *failure) backoff(earlierFailures int) time.Duration {
	return withJitter(greater(f.retryAfter, lesser(backoffFirst<<lesser(earlierFailures, 8), backoffMax)))
}

// moreInformative returns the failure to report. A node's own error explains most, and a timeout
// explains least.
func moreInformative(earlier, later *failure) *failure {
	isTimeout := later.hint == timeoutHint || later.hint == lookupHint
	if earlier != nil && later.problem == nil && (earlier.problem != nil || isTimeout) {
		return earlier
	}
	return later
}

// nodeTimeout is shorter than the time left, so that the node's own error arrives in time.
func nodeTimeout(r request, left time.Duration) time.Duration {
	timeout := left - lesser(responseMarginMax, left/5)
	if r.nodeTimeout != 0 {
		timeout = lesser(timeout, r.nodeTimeout)
	}
	return greater(timeout, nodeTimeoutMin)
}

// sender sends one request to one node, and classifies the result.
type sender struct {
	// lifetime ends when the client closes.
	lifetime context.Context
	// These differ from the constants only in tests.
	hedgeDelayMax, rejectionGrace time.Duration

	transport transport
	resolver  *resolver
	nodes     *nodeList
	token     *reloadable[string]
	fence     *fence
	// outage is the failure of the latest attempt if that is an outage, and otherwise nil.
	outage *atomic.Pointer[failure]
}

// timedOut returns the error for a call whose context ended while it waited for background work.
func (s sender) timedOut(ctx context.Context, awaited string) *Error {
	if ctx.Err() == context.Canceled {
		return timedOut(ctx, awaited)
	}
	if failed := s.outage.Load(); failed != nil {
		err := newError(ErrUnavailable, "timed out waiting for %s: %s; %s", awaited, failed.message, failed.hint)
		return err.causedBy(failed.cause).expired(ctx)
	}
	if host, ok := s.resolver.pendingLookup(); ok {
		const format = "timed out waiting for %s: the DNS lookup for %s timed out; %s"
		return newError(ErrUnavailable, format, awaited, host, lookupHint).expired(ctx)
	}
	return timedOut(ctx, awaited)
}

// attempt requires a context with a deadline. failedNodes has the nodes at which an attempt of the
// same call counts as failed.
func (s sender) attempt(ctx context.Context, node string, r request, failedNodes []string) (received response, failed *failure) {
	r.cluster = s.fence.cluster()
	if r.isUnnamed {
		received, failed = s.sendCheck(ctx, node, r)
	} else {
		received, failed = s.sendNamed(ctx, node, r, failedNodes)
	}
	if ctx.Err() == context.Canceled {
		return received, failed
	}
	if failed != nil && failed.isOutage() {
		s.outage.Store(failed)
	} else {
		s.outage.Store(nil)
	}
	return received, failed
}

// send sends one request, and classifies the response.
func (s sender) send(ctx context.Context, node string, r request) (response, *failure) {
	secret := s.token.current()
	received, failed := s.transport.send(ctx, node, r, secret)
	if failed != nil {
		return received, failed
	}
	received.cluster, failed = classify(node, received)
	if received.isFromLastAddress() && !isFromNode(r, received, failed) {
		s.transport.leave(node, received.address)
		return received, otherServerFailure(node, received, failed)
	}
	if failed != nil && failed.code() == "unauthenticated" {
		s.renewToken(ctx, secret, failed)
	}
	return received, failed
}

// isFromNode reports whether a node may have sent the response, and not another kind of server.
func isFromNode(r request, received response, failed *failure) bool {
	if received.status/100 != 2 {
		return failed.problem != nil
	}
	if r.isLease() {
		return isGrant(received.body)
	}
	field := "cluster"
	if r.sequence != "" {
		field = "sequence"
	}
	return received.header.Get("Highwater-Node") != "" || hasField(received.body, field)
}

// hasField reports whether the text is a JSON object in which this field is not null.
func hasField(text []byte, field string) bool {
	var object map[string]any
	return json.Unmarshal(text, &object) == nil && object[field] != nil
}

// otherServerFailure describes a response from a last address that no node sent. classified is the
// result of classify.
func otherServerFailure(node string, received response, classified *failure) *failure {
	failed := failure{kind: notApplied, status: received.status}
	// A proxy that reports an error may have forwarded the request.
	if received.status/100 != 2 {
		failed = *classified
	}
	const format = "the last known address of %s returned HTTP %d without a Highwater response body, and the DNS lookup did not succeed: %v"
	failed.message = fmt.Sprintf(format, node, received.status, received.lookupErr)
	failed.hint = lookupHint
	failed.cause = received.lookupErr
	return &failed
}

// renewToken rereads the token file after a node has rejected the secret. If the file has a new
// token, it makes the failure retryable.
func (s sender) renewToken(ctx context.Context, secret string, failed *failure) {
	failed.hint = "check that the token belongs to this cluster and has not expired or been revoked"
	if secret == "" {
		failed.hint = "this client has no token: set Token, or set TokenFile or HIGHWATER_TOKEN_FILE to the path of a token file"
	}
	if !s.token.reload(ctx, func(token string) bool { return token == secret }) {
		failed.hint += "; if you have replaced the token file, check that reading it does not hang"
	}
	if s.token.current() != secret && failed.kind == rejected {
		failed.kind = notApplied
	}
}

// classify returns no failure if the response is a success, and then the cluster that it names, if any.
func classify(node string, received response) (string, *failure) {
	var object *struct {
		Cluster any `json:"cluster"`
	}
	if received.status/100 == 2 && json.Unmarshal(received.body, &object) == nil && object != nil {
		cluster, _ := object.Cluster.(string)
		return cluster, nil
	}
	return "", responseFailure(node, received)
}

// responseFailure describes a response that is not a success.
func responseFailure(node string, received response) *failure {
	status := received.status
	failed := &failure{kind: maybeApplied, status: status}
	if seconds, err := strconv.ParseUint(received.header.Get("Retry-After"), 10, 32); err == nil {
		failed.retryAfter = lesser(time.Duration(seconds)*time.Second, retryAfterMax)
	}
	var body problem
	if json.Unmarshal(received.body, &body) != nil || body.Code == "" || body.Outcome == "" {
		// A proxy may have forwarded the request, unless it redirected or rejected it.
		if status/100 == 3 || status/100 == 4 {
			failed.kind = notApplied
		}
		failed.message = fmt.Sprintf("%s returned HTTP %d without a Highwater response body", node, status)
		failed.hint = "check that the URL points to a node's API port, and check any proxy in between"
		return failed
	}
	if body.Outcome == OutcomeNotApplied {
		failed.kind = notApplied
		if !body.Retryable && status < http.StatusInternalServerError {
			failed.kind = rejected
		}
	}
	failed.problem = &body
	failed.message = fmt.Sprintf("%s returned %s: %s", node, body.Code, body.Detail)
	if failed.hint = body.Hint; failed.hint == "" {
		failed.hint = fmt.Sprintf("run `highwater errors %s` for the fix", body.Code)
	}
	return failed
}

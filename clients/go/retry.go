package highwater

import (
	"context"
	"net/http"
	"time"
)

// call is a request and the rules for retrying it. Each function may be nil.
type call struct {
	request
	// yieldsTo reports whether to end the call with ErrRefused after this error, because the caller
	// has a better request.
	yieldsTo func(p *problem, earlierFailures int) bool
	// isAbandoned reports whether to end the call instead of starting another attempt.
	isAbandoned func() bool
	// onProblem receives each error response.
	onProblem func(*failure)
	// onUnknown runs if an attempt of a write may have been applied without returning the result.
	onUnknown func()
}

type candidate struct {
	node     string
	failures int
	// notBefore is the start of the node's latest attempt or the end of its backoff. It is zero if
	// the node is untried.
	notBefore time.Time
}

// retryLoop sends one call's request to one node after another, and derives one result from the
// attempts.
type retryLoop struct {
	caller      *caller
	call        call
	releaseSlot func()
	attempts    *attempts
	candidates  []*candidate
	// chosenByDNS is the first node if it replaces the one that served the last call, and otherwise "".
	chosenByDNS string

	// last is the most informative failure. unknown is that of the writes that may have been applied.
	last, unknown *failure
	// After a rejection, no attempt starts, but one in flight may still succeed.
	rejection *attempt
}

func (l *retryLoop) run(ctx context.Context) (response, *Error) {
	if l.isAbandoned() || !l.attempts.isLive() || timeLeft(ctx) <= attemptTimeMin {
		l.stop()
		return response{}, l.giveUp(ctx)
	}
	l.start(l.nextCandidate())
	for ended := l.nextResult(); ended != nil; ended = l.nextResult() {
		if ended.failed == nil {
			l.stop()
			l.caller.topology.nodes.prefer(ended.node)
			l.caller.topology.noteSuccess(ended.node)
			return ended.received, nil
		}
		if isFinal := l.noteFailure(ended); isFinal {
			l.stop()
			return response{}, ended.failed.toError(ErrRefused)
		}
	}
	l.stop()
	return response{}, l.giveUp(ctx)
}

// nextResult starts attempts as they become due, until one ends. It returns nil if there is nothing
// left to wait for.
func (l *retryLoop) nextResult() *attempt {
	a := l.attempts
	if l.rejection != nil {
		return a.nextAfter(l.rejection)
	}
	for {
		next := l.nextCandidate()
		if !a.isIdle() {
			if ended := a.nextBefore(a.hedgeAt(next.node)); ended != nil {
				return ended
			}
			l.avoid(a.newest().node)
		}
		if l.isAbandoned() {
			return nil
		}
		start, ok := l.reserveStart(next)
		if !ok {
			return a.next()
		}
		if ended := a.nextBefore(start); ended != nil {
			if !next.notBefore.IsZero() {
				l.caller.refundRetry()
			}
			return ended
		}
		if l.isAbandoned() {
			return nil
		}
		if !a.mayStartAt(start) {
			return a.next()
		}
		l.start(next)
	}
}

func (l *retryLoop) isAbandoned() bool { return l.call.isAbandoned != nil && l.call.isAbandoned() }

// nextCandidate returns the node that can be tried soonest. One without an attempt in flight wins a
// tie.
func (l *retryLoop) nextCandidate() *candidate {
	a := l.attempts
	now := time.Now()
	due := func(c *candidate) time.Time { return later(now, later(c.notBefore, a.hedgeAt(c.node))) }
	precedes := func(one, other *candidate) bool {
		if !due(one).Equal(due(other)) {
			return due(one).Before(due(other))
		}
		if a.isBusy(one.node) != a.isBusy(other.node) {
			return a.isBusy(other.node)
		}
		return one.notBefore.Before(other.notBefore)
	}
	best := l.candidates[0]
	for _, other := range l.candidates[1:] {
		if precedes(other, best) {
			best = other
		}
	}
	return best
}

// reserveStart returns when the node's backoff and the client's retry budget allow an attempt. It
// fails if that is too late.
func (l *retryLoop) reserveStart(next *candidate) (time.Time, bool) {
	if !l.attempts.mayStartAt(next.notBefore) {
		return time.Time{}, false
	}
	if next.notBefore.IsZero() {
		return time.Now(), true
	}
	return l.caller.reserveRetry(next.notBefore, l.attempts.lastStart)
}

func (l *retryLoop) start(next *candidate) {
	next.notBefore = time.Now()
	var failedNodes []string
	for _, other := range l.candidates {
		if other.failures > 0 {
			failedNodes = append(failedNodes, other.node)
		}
	}
	l.attempts.start(next.node, failedNodes)
}

// avoid lets queued calls proceed, and directs them away from a node that failed or is silent.
func (l *retryLoop) avoid(node string) {
	// A canceled attempt is not a failure of the node.
	if l.attempts.ctx.Err() != context.Canceled {
		l.caller.topology.nodes.demote(node)
	}
	l.releaseSlot()
}

// noteFailure records a failed attempt. It reports whether that ends the call with ErrRefused,
// regardless of the attempts in flight.
func (l *retryLoop) noteFailure(ended *attempt) bool {
	node := ended.node
	failed := ended.failed
	tried := filter(l.candidates, func(other *candidate) bool { return other.node == node })[0]
	// The node that served the last call may still accept the token.
	isDetour := node == l.chosenByDNS && tried.failures == 0
	if isDetour && failed.kind == rejected && failed.code() == "unauthenticated" {
		retryable := *failed
		retryable.kind = notApplied
		failed = &retryable
	}
	if failed.problem != nil && l.call.onProblem != nil {
		l.call.onProblem(failed)
	}
	yields := l.yieldsTo(failed, tried.failures)
	if failed.kind == rejected {
		if l.rejection == nil {
			l.rejection = ended
		}
		// Without a key, another attempt may have taken the last ids.
		mayHaveLastIDs := l.call.key == "" && failed.problem != nil && failed.problem.Code == "exhausted"
		return l.call.method == http.MethodGet || yields && !mayHaveLastIDs
	}
	if failed.kind == maybeApplied {
		l.noteUnknown(failed)
	}
	// Another attempt of this write may have caused a retryable error, for example by using the quota.
	if yields && (l.call.method == http.MethodGet || l.unknown == nil && l.attempts.isIdle()) {
		return true
	}
	l.last = moreInformative(l.last, failed)
	tried.notBefore = later(tried.notBefore, time.Now().Add(failed.backoff(tried.failures)))
	tried.failures++
	l.avoid(node)
	return false
}

func (l *retryLoop) yieldsTo(failed *failure, earlierFailures int) bool {
	return failed.problem != nil && l.call.yieldsTo != nil && l.call.yieldsTo(failed.problem, earlierFailures)
}

func (l *retryLoop) noteUnknown(failed *failure) {
	if l.call.method == http.MethodGet {
		return
	}
	l.unknown = moreInformative(l.unknown, failed)
	if l.call.onUnknown != nil {
		l.call.onUnknown()
	}
}

// stop ends the attempts in flight.
func (l *retryLoop) stop() {
	if isUnknown := l.attempts.stop(); isUnknown {
		l.noteUnknown(&failure{kind: maybeApplied, message: "an attempt had no response yet", hint: timeoutHint})
	}
}

func (l *retryLoop) giveUp(ctx context.Context) *Error {
	if l.rejection != nil && l.unknown != nil && !l.yieldsTo(l.rejection.failed, 0) {
		return l.rejection.failed.toError(ErrUnknownOutcome)
	}
	if l.rejection != nil {
		return l.rejection.failed.toError(ErrRefused)
	}
	if l.last != nil {
		l.caller.topology.noteOutage()
	}
	isClosed := l.caller.sender.lifetime.Err() != nil
	switch {
	case l.unknown != nil && isClosed:
		return newError(ErrUnknownOutcome, "the client was closed during the call")
	case l.unknown != nil && l.last != nil && l.last.problem != nil:
		return l.last.toError(ErrUnknownOutcome).expired(ctx)
	case l.unknown != nil:
		return l.unknown.toError(ErrUnknownOutcome).expired(ctx)
	case isClosed:
		return clientClosed()
	case l.last != nil:
		return l.last.toError(ErrUnavailable).expired(ctx)
	}
	return timedOut(ctx, "a response")
}

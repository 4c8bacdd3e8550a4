package highwater

import (
	"context"
	"net/http"
	"sync"
	"time"
)

const (
	// firstAttemptsMax makes further calls queue before they choose a node, so that a burst is not
	// mistaken for a slow node.
	firstAttemptsMax = 64
	// firstBudget is the time for the first attempt. It then doubles.
	firstBudget = time.Second
	// retryInterval limits all calls of a client together to 50 retries per second. A call's first
	// attempt on each node does not count.
	retryInterval = 20 * time.Millisecond
)

// call is a request and the rules for retrying it.
type call struct {
	request
	// yieldsTo reports whether to treat a retryable error as a rejection, because the caller has a
	// better request. It may be nil.
	yieldsTo func(p *problem, earlierFailures int) bool
	// isAbandoned reports whether to stop retrying. It may be nil.
	isAbandoned func() bool
}

type candidate struct {
	node      string
	failures  int
	notBefore time.Time
}

// caller sends a request to one node after another until it succeeds, is rejected or times out.
type caller struct {
	lifetime      context.Context
	sender        sender
	topology      *topology
	firstAttempts chan struct{}

	mu        sync.Mutex
	lastRetry time.Time
}

// shortestAttempt returns the shortest useful attempt of a call with the given timeout.
func shortestAttempt(timeout time.Duration) time.Duration {
	return clamp(timeout/10, 2*nodeTimeoutMin, firstBudget/2)
}

// attemptBudget leaves half of the time for a retry, unless both halves would be too short. That
// also applies to a single URL, because a proxy may send the retry to another node.
func attemptBudget(earlierAttempts int, left, shortest time.Duration) time.Duration {
	if left/2 < shortest {
		return left
	}
	return lesser(firstBudget<<lesser(earlierAttempts, 8), left/2)
}

// call runs the retry loop. The context must have a deadline.
func (c *caller) call(ctx context.Context, call call) (response, *Error) {
	shortest, needed := shortestAttempt(timeLeft(ctx)), 2*nodeTimeoutMin
	if err := c.topology.ensureChecked(ctx); err != nil {
		return response{}, err
	}
	select {
	case c.firstAttempts <- struct{}{}:
	case <-ctx.Done():
		return response{}, timedOut(ctx, "the client's other calls")
	}
	var once sync.Once
	release := func() { once.Do(func() { <-c.firstAttempts }) }
	defer release()

	var candidates []*candidate
	for _, node := range c.topology.nodes.usable() {
		candidates = append(candidates, &candidate{node: node})
	}
	var last, unknown *failure
	for attempts := 0; ; attempts++ {
		next := earliest(candidates)
		if !c.awaitTurn(ctx, next, needed) || c.lifetime.Err() != nil || call.isAbandoned != nil && call.isAbandoned() {
			return response{}, c.giveUp(ctx, last, unknown)
		}
		budget := attemptBudget(attempts, timeLeft(ctx), shortest)
		if left := timeLeft(ctx); len(candidates) == 1 && left < firstBudget {
			budget = left // The only URL may be one slow node, which needs all of a short deadline.
		}
		received, failed := c.sender.attempt(ctx, next.node, call.request, budget)
		if failed == nil {
			c.topology.noteSuccess(next.node)
			received.followsUnknown = unknown != nil
			return received, nil
		}
		release()
		if failed.kind == maybeApplied && call.method != http.MethodGet {
			unknown = moreInformative(unknown, failed)
		}
		yields := unknown == nil && call.yieldsTo != nil && call.yieldsTo(failed.problem, next.failures)
		switch {
		case failed.kind == rejected && unknown != nil:
			// The earlier attempt may still be in flight and succeed.
			return response{}, failed.toError(ErrUnknownOutcome)
		case failed.kind == rejected || yields:
			return response{}, failed.toError(ErrRefused)
		}
		last = moreInformative(last, failed)
		next.notBefore = time.Now().Add(failed.backoff(next.failures))
		next.failures++
		needed = greater(needed, shortest/5)
		if ctx.Err() != context.Canceled {
			c.topology.nodes.demote(next.node)
		}
	}
}

func earliest(candidates []*candidate) *candidate {
	best := candidates[0]
	for _, other := range candidates {
		if other.notBefore.Before(best.notBefore) {
			best = other
		}
	}
	return best
}

// awaitTurn waits for the node's backoff and the client's retry budget. It returns false if less
// than the needed time would remain for an attempt.
func (c *caller) awaitTurn(ctx context.Context, next *candidate, needed time.Duration) bool {
	spare := timeLeft(ctx) - needed
	if spare <= 0 || ctx.Err() != nil {
		return false
	}
	if next.failures == 0 {
		return true
	}
	c.mu.Lock()
	// The unused budget of the last second is available immediately.
	slot := greater(time.Until(c.lastRetry), -time.Second) + retryInterval
	delay := greater(slot, time.Until(next.notBefore))
	if delay < spare {
		c.lastRetry = time.Now().Add(slot)
	}
	c.mu.Unlock()
	return delay < spare && sleep(ctx, delay)
}

func (c *caller) giveUp(ctx context.Context, last, unknown *failure) *Error {
	if last != nil {
		c.topology.noteOutage()
	}
	switch {
	case unknown != nil:
		return unknown.toError(ErrUnknownOutcome).expired(ctx)
	case c.lifetime.Err() != nil:
		return clientClosed()
	case last != nil:
		return last.toError(ErrUnavailable).expired(ctx)
	}
	return timedOut(ctx, "a response")
}

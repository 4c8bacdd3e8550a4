package highwater

import (
	"context"
	"sync/atomic"
	"time"
)

const (
	hedgeDelayMax = 800 * time.Millisecond
	// An attempt with less time left is unlikely to get a response, and would only make the outcome
	// unknown. A retry or hedge needs 2% of the call's timeout, within these bounds.
	attemptTimeMin = 2 * nodeTimeoutMin
	retryTimeMax   = 100 * time.Millisecond
	// rejectionGrace is the shortest wait for other attempts after a rejection. With the hedge delay,
	// it outlasts the connect timeout.
	rejectionGrace = 250 * time.Millisecond
)

// attempt is one request to one node. Its result is set before it is sent to attempts.ended.
type attempt struct {
	node     string
	started  time.Time
	finished time.Time
	received response
	failed   *failure
	// connection carries the request. It is nil before that, and after the attempt has been hedged.
	connection atomic.Pointer[connection]
}

// attempts runs the concurrent attempts of one request, and has the schedule that limits their
// number. Every attempt may run until the deadline. One that has no response is hedged: another
// starts alongside it. A single goroutine uses the methods, and must call stop.
type attempts struct {
	sender  sender
	request request
	ctx     context.Context
	cancel  context.CancelFunc
	delay   time.Duration
	// lastStart is the time after which no retry or hedge should start.
	lastStart time.Time
	// halfway is the time at which half of the call's whole timeout has passed.
	halfway time.Time
	// inFlight has the attempts that have not been received from ended, the oldest first.
	inFlight []*attempt
	ended    chan *attempt
}

// newAttempts requires a context with a deadline. timeout is the time that the call had when it began.
func (s sender) newAttempts(ctx context.Context, r request, timeout time.Duration) *attempts {
	deadline, _ := ctx.Deadline()
	a := &attempts{
		sender:    s,
		request:   r,
		delay:     lesser(s.hedgeDelayMax, timeout/3),
		lastStart: deadline.Add(-clamp(timeout/50, attemptTimeMin, retryTimeMax)),
		halfway:   deadline.Add(-r.callTimeout / 2),
		ended:     make(chan *attempt),
	}
	a.ctx, a.cancel = context.WithCancel(ctx)
	return a
}

func (a *attempts) isIdle() bool { return len(a.inFlight) == 0 }

// isLive reports whether the context has not ended and the client is open.
func (a *attempts) isLive() bool { return a.ctx.Err() == nil && a.sender.lifetime.Err() == nil }

// newest requires an attempt in flight.
func (a *attempts) newest() *attempt { return a.inFlight[len(a.inFlight)-1] }

func (a *attempts) isBusy(node string) bool { return hasAttemptAt(a.inFlight, node) }

func hasAttemptAt(list []*attempt, node string) bool {
	return len(filter(list, func(other *attempt) bool { return other.node == node })) > 0
}

// hedgeAt returns the earliest start of an attempt at this node. Attempts without a response start
// after 0, 1, 2, 4, 8, ... delays.
func (a *attempts) hedgeAt(node string) time.Time {
	if a.isIdle() {
		return time.Time{}
	}
	isBusy := a.isBusy(node)
	var counted []*attempt
	for _, current := range a.inFlight {
		// Attempts that pile up at a frozen node must not delay the other nodes.
		if isBusy || !hasAttemptAt(counted, current.node) {
			counted = append(counted, current)
		}
	}
	return counted[len(counted)-1].started.Add(a.delay << clamp(len(counted)-2, 0, 16))
}

// mayStartAt reports whether a retry or hedge may start at the given time, or now if that has passed.
func (a *attempts) mayStartAt(start time.Time) bool {
	return a.isLive() && later(start, time.Now()).Before(a.lastStart)
}

// start starts an attempt. failedNodes has the nodes at which an earlier one has failed.
func (a *attempts) start(node string, failedNodes []string) {
	r := a.request
	r.isHedged = !a.isIdle()
	current := &attempt{node: node, started: time.Now()}
	r.onConnection = current.connection.Store
	for _, silent := range a.inFlight {
		a.leaveLastAddress(silent)
		// A proxy whose nodes hang would otherwise keep the client from a restored cluster permanently.
		if !current.started.Before(a.halfway) {
			failedNodes = append(failedNodes, silent.node)
		}
	}
	a.inFlight = append(a.inFlight, current)
	go func() {
		current.received, current.failed = a.sender.attempt(a.ctx, node, r, failedNodes)
		current.finished = time.Now()
		a.ended <- current
	}()
}

// leaveLastAddress makes the next connection start with another address if a hedged attempt is at a
// last address, which may belong to a server that never responds.
func (a *attempts) leaveLastAddress(hedged *attempt) {
	if conn := hedged.connection.Swap(nil); conn != nil && conn.lookupErr() != nil {
		a.sender.transport.leave(hedged.node, conn.address)
	}
}

// next returns the next attempt that ends, or nil if none is in flight.
func (a *attempts) next() *attempt {
	if a.isIdle() {
		return nil
	}
	return a.await(nil)
}

// nextAfter returns the next attempt that ends soon after a rejection, or nil if none does.
func (a *attempts) nextAfter(rejected *attempt) *attempt {
	if a.isIdle() {
		return nil
	}
	wait := a.sender.rejectionGrace
	// A newer attempt may need 2 more commits.
	if a.inFlight[0].started.After(rejected.started) {
		wait += 2 * rejected.finished.Sub(rejected.started)
	}
	return a.nextBefore(rejected.finished.Add(wait))
}

// nextBefore returns the next attempt that ends, or nil at the given time.
func (a *attempts) nextBefore(wakeAt time.Time) *attempt {
	timer := time.NewTimer(time.Until(wakeAt))
	defer timer.Stop()
	return a.await(timer.C)
}

// await also returns nil if the context ends or the client closes while no attempt is in flight.
func (a *attempts) await(wake <-chan time.Time) *attempt {
	select {
	case ended := <-a.ended:
		return a.remove(ended)
	case <-wake:
		return nil
	case <-a.ctx.Done():
	case <-a.sender.lifetime.Done():
	}
	if a.isIdle() {
		return nil
	}
	return a.remove(<-a.ended)
}

func (a *attempts) remove(ended *attempt) *attempt {
	a.inFlight = filter(a.inFlight, func(other *attempt) bool { return other != ended })
	return ended
}

// stop closes the connections of the attempts in flight, so that their nodes drop them, and waits
// for their goroutines. It reports whether one of them may have been applied.
func (a *attempts) stop() bool {
	a.cancel()
	isUnknown := false
	for ended := a.next(); ended != nil; ended = a.next() {
		isUnknown = isUnknown || ended.failed == nil || ended.failed.kind == maybeApplied
	}
	return isUnknown
}

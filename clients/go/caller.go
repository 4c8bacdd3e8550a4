package highwater

import (
	"context"
	"sync"
	"time"
)

const (
	// firstAttemptsMax makes further calls queue before they choose a node, so that a burst is not
	// mistaken for a slow node. A call releases its slot when its first attempt fails or is due to be
	// hedged, so a silent node cannot block the queue.
	firstAttemptsMax = 64
	// retryInterval limits all calls of a client together to 50 retries or hedges per second. A
	// call's first attempt on each node does not count.
	retryInterval = 20 * time.Millisecond
)

// caller admits calls, and limits the load that they put on the cluster together.
type caller struct {
	sender        sender
	topology      *topology
	firstAttempts chan struct{}

	mu        sync.Mutex
	lastRetry time.Time
}

// call sends a request until it succeeds, is rejected or times out. The context must have a deadline.
func (c *caller) call(ctx context.Context, call call) (response, *Error) {
	timeout := timeLeft(ctx)
	if call.callTimeout == 0 {
		call.callTimeout = timeout
	}
	if err := c.topology.ensureChecked(ctx); err != nil {
		return response{}, err
	}
	select {
	case c.firstAttempts <- struct{}{}:
	case <-ctx.Done():
		return response{}, timedOut(ctx, "the client's other calls")
	}
	var once sync.Once
	releaseSlot := func() { once.Do(func() { <-c.firstAttempts }) }
	defer releaseSlot()

	loop := retryLoop{caller: c, call: call, releaseSlot: releaseSlot}
	loop.attempts = c.sender.newAttempts(ctx, call.request, timeout)
	nodes, chosenByDNS := c.nodesInOrder()
	loop.chosenByDNS = chosenByDNS
	for _, node := range nodes {
		loop.candidates = append(loop.candidates, &candidate{node: node})
	}
	return loop.run(ctx)
}

// nodesInOrder returns the nodes in the order in which a new call tries them, and the first one if DNS
// has chosen it.
func (c *caller) nodesInOrder() (nodes []string, chosenByDNS string) {
	nodes = c.topology.nodes.usable()
	if first := c.sender.resolver.firstNode(nodes, c.topology.nodes.configured); first != nodes[0] {
		return union([]string{first}, nodes), first
	}
	return nodes, ""
}

// reserveRetry reserves a retry that starts from earliest on, and returns its start. It fails unless
// that is before latest.
func (c *caller) reserveRetry(earliest, latest time.Time) (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// The unused budget of the last second is available immediately.
	slot := later(c.lastRetry, time.Now().Add(-time.Second)).Add(retryInterval)
	start := later(slot, earliest)
	if !start.Before(latest) {
		return time.Time{}, false
	}
	c.lastRetry = slot
	return start, true
}

// refundRetry returns an unused reservation. The planned hedges of a slow cluster would otherwise
// crowd out needed retries.
func (c *caller) refundRetry() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastRetry = c.lastRetry.Add(-retryInterval)
}

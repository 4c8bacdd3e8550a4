package highwater

import (
	"context"
	"net"
	"testing"
	"time"
)

// confirmNow does not wait for a lookup.
func confirmNow(r *resolver, node string, since time.Time) error {
	ctx, cancel := context.WithTimeout(background, 0)
	defer cancel()
	return r.confirm(ctx, node, since)
}

func TestOnlyALookupAfterTheFirstRefusalConfirmsIt(t *testing.T) {
	const node = "http://ids.test"
	r, lookups := heldResolver(t)
	answer(t, r, lookups, addressNamed("old"))
	isConfirmed := func() bool { return confirmNow(r, node, r.takeRefusal(node)) == nil }

	equal(t, isConfirmed(), false)
	answer(t, r, lookups, nil)
	equal(t, isConfirmed(), false)
	answer(t, r, lookups, addressNamed("old"))
	equal(t, isConfirmed(), true)

	// A confirmation serves one refusal, and an attempt that is not refused discards it.
	equal(t, isConfirmed(), false)
	answer(t, r, lookups, addressNamed("old"))
	r.takeRefusal(node)
	equal(t, isConfirmed(), false)
}

func TestConcurrentRefusalsKeepTheEarliestTime(t *testing.T) {
	r, _ := heldResolver(t)
	r.start("ids.test")
	earliest := time.Now()
	for _, offset := range []time.Duration{1, 0, 2} {
		r.noteRefusal("http://ids.test:1", earliest.Add(offset))
	}

	equal(t, r.takeRefusal("http://ids.test:2"), time.Time{})
	equal(t, r.takeRefusal("http://ids.test:1"), earliest)
}

func TestCallStartsAtAConfirmedURLOrAtANameThatResolves(t *testing.T) {
	const ip, listed, first, learned = "http://127.0.0.1", "http://ids.test", "http://first.test", "http://learned.test"
	r, lookups := heldResolver(t)
	lookUp := func(node string, addresses []net.IPAddr) {
		_, current := r.start(hostOf(node))
		receive(t, lookups).answer <- addresses
		receive(t, current.done)
	}
	firstNode := func() string { return r.firstNode([]string{first, learned, ip, listed}, []string{ip, listed}) }
	for _, node := range []string{listed, first, learned} {
		lookUp(node, addressNamed("old"))
	}
	equal(t, firstNode(), first)

	r.noteRefusal(listed, time.Now())
	r.noteRefusal(learned, time.Now())
	lookUp(learned, addressNamed("old"))
	equal(t, firstNode(), first)
	lookUp(listed, addressNamed("new"))
	equal(t, firstNode(), listed)
	r.takeRefusal(listed)

	lookUp(first, nil)
	equal(t, firstNode(), listed)
	// Each node gets one call per refresh.
	equal(t, firstNode(), learned)
	equal(t, firstNode(), first)
	r.retryResolvingNames()
	equal(t, r.firstNode([]string{first, learned}, []string{listed}), learned)
	r.retryResolvingNames()
	// The first node's failure still counts while its next lookup is in flight.
	r.start(hostOf(first))
	receive(t, lookups)
	r.start(hostOf(listed))
	receive(t, lookups)
	equal(t, firstNode(), learned)
	r.retryResolvingNames()
	lookUp(learned, nil)
	equal(t, firstNode(), first)
}

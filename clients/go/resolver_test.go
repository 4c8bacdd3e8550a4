package highwater

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"sync"
	"testing"
	"time"
)

var errNoSuchHost = &net.DNSError{Err: "no such host", IsNotFound: true}

// heldLookup is a lookup that waits until the test sends its addresses, or nil for a failure.
type heldLookup struct{ answer chan []net.IPAddr }

// heldResolver returns a resolver whose lookups the test ends.
func heldResolver(t *testing.T) (*resolver, <-chan heldLookup) {
	lifetime, stop := context.WithTimeout(background, patience)
	t.Cleanup(stop)
	lookups := make(chan heldLookup, 10)
	r := newResolver(lifetime)
	r.lookupHost = func(ctx context.Context, _ string) ([]net.IPAddr, error) {
		held := heldLookup{make(chan []net.IPAddr, 1)}
		lookups <- held
		select {
		case addresses := <-held.answer:
			if addresses != nil {
				return addresses, nil
			}
		case <-ctx.Done():
		}
		return nil, errNoSuchHost
	}
	return r, lookups
}

// addressNamed returns an answer that a test can recognize.
func addressNamed(name string) []net.IPAddr { return []net.IPAddr{{Zone: name}} }

// answer ends the next lookup, which must be that of ids.test, and returns it.
func answer(t *testing.T, r *resolver, lookups <-chan heldLookup, addresses []net.IPAddr) *lookup {
	_, current := r.start("ids.test")
	receive(t, lookups).answer <- addresses
	receive(t, current.done)
	return current
}

func startResolve(r *resolver, host string, refreshWait time.Duration) func() (resolution, error) {
	return start(func() (resolution, error) { return r.resolve(background, host, refreshWait, time.Hour) })
}

func TestLookupIsSharedAndOutlivesItsAttempts(t *testing.T) {
	r, lookups := heldResolver(t)
	for attempt := 0; attempt < 2; attempt++ {
		equal(t, errorOf(r.resolve(canceled(), "ids.test", 0, time.Hour)), context.Canceled)
	}
	answer(t, r, lookups, addressNamed("first"))

	equal(t, len(lookups), 0)
	equal(t, must(startResolve(r, "ids.test", 0)()).addresses, addressNamed("first"))
}

func TestFreshAnswerReplacesTheLastAddressesAndAFailureKeepsThem(t *testing.T) {
	r, lookups := heldResolver(t)
	answer(t, r, lookups, addressNamed("old"))

	resolved := startResolve(r, "ids.test", patience)
	receive(t, lookups).answer <- addressNamed("new")
	equal(t, must(resolved()), resolution{addresses: addressNamed("new")})

	resolved = startResolve(r, "ids.test", patience)
	receive(t, lookups).answer <- nil
	found := must(resolved())
	equal(t, found.addresses, addressNamed("new"))
	equal[error](t, found.lookupErr, errNoSuchHost)
}

func TestHungLookupDelaysNeitherItsLastAddressesNorAnotherName(t *testing.T) {
	r, lookups := heldResolver(t)
	answer(t, r, lookups, addressNamed("old"))
	// The refresh wait counts from the start of the lookup.
	_, hung := r.start("ids.test")
	receive(t, lookups)
	hung.started = hung.started.Add(-time.Hour)

	found := must(startResolve(r, "ids.test", time.Hour)())
	equal(t, found.addresses, addressNamed("old"))
	equal(t, errors.As(found.lookupErr, new(*net.DNSError)), true)
	// A timeout must not be attributed to a lookup for which nothing waits.
	_, isPending := r.pendingLookup()
	equal(t, isPending, false)

	resolved := startResolve(r, "other.test", 0)
	receive(t, lookups).answer <- addressNamed("other")
	equal(t, must(resolved()).addresses, addressNamed("other"))
}

func TestClientWithoutAClusterUsesOnlyRecentAddresses(t *testing.T) {
	r, lookups := heldResolver(t)
	last := answer(t, r, lookups, addressNamed("old"))
	resolve := func(cluster string) (resolution, error) {
		return r.resolve(canceled(), "ids.test", 0, lastAddressAgeMax(cluster))
	}

	equal(t, must(resolve("")).addresses, addressNamed("old"))
	last.ended = last.ended.Add(-61 * time.Second)
	equal(t, errorOf(resolve("")), context.Canceled)
	equal(t, must(resolve("a")).addresses, addressNamed("old"))
}

func TestLearnedMembersAreLookedUpAndFormerOnesForgotten(t *testing.T) {
	client := open(t, New, Config{URLs: []string{"ids.test:1", "127.0.0.1:1"}})
	r := resolverOf(client)
	var asked sync.Map
	r.lookupHost = func(_ context.Context, host string) ([]net.IPAddr, error) {
		asked.Store(host, true)
		return nil, errNoSuchHost
	}
	for _, host := range []string{"former.test", "member.test"} {
		var view clusterView
		succeed(json.Unmarshal([]byte(`{"node":1,"members":[{"id":2,"api":"`+host+`:1"}]}`), &view))
		client.caller.topology.learnMembers(view)
		waitUntil(t, func() bool {
			_, isAsked := asked.Load(host)
			return isAsked
		})
	}

	equal(t, len(r.hosts), 2)
	equal(t, r.hosts["ids.test"] != nil && r.hosts["member.test"] != nil, true)
}

func TestCloseEndsLookups(t *testing.T) {
	client := open(t, New, Config{URLs: []string{"ids.test:1"}})
	ended := make(chan error, 1)
	resolverOf(client).lookupHost = func(ctx context.Context, _ string) ([]net.IPAddr, error) {
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	}
	resolverOf(client).start("ids.test")

	client.Close()

	equal(t, receive(t, ended), context.Canceled)
}

func TestIPAddressNeedsNoLookup(t *testing.T) {
	node := scriptedNode(t, grantOne)
	client := open(t, New, Config{URLs: []string{node}})
	must(client.Lease(background, "photos", 1))

	r := resolverOf(client)
	r.mu.Lock()
	defer r.mu.Unlock()
	equal(t, len(r.hosts), 0)
}

package highwater

// This file looks up host names in the background, and keeps each name's last addresses, so that a
// running client does not depend on a name server. docs/internals/clients.md explains the rules.

import (
	"context"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// lookupTimeout fails a lookup that hangs, so that a later attempt starts a new one.
	// Not reached: the system's resolver gives up sooner with its usual settings.
	lookupTimeout = 30 * time.Second
	// clusterlessAgeMax is the age up to which a client that knows no cluster uses last addresses. It
	// then waits for the lookup. Test: `TestClientWithoutAClusterUsesOnlyRecentAddresses`.
	clusterlessAgeMax = time.Minute
	// anyAge applies to a client that knows its cluster, whose last addresses never expire.
	anyAge time.Duration = math.MaxInt64
)

// lastAddressAgeMax returns the age up to which a client of this cluster, which may be "", uses last addresses.
func lastAddressAgeMax(cluster string) time.Duration {
	if cluster == "" {
		return clusterlessAgeMax
	}
	return anyAge
}

// lookup is a DNS lookup.
type lookup struct {
	task
	addresses []net.IPAddr
	err       error
	ended     time.Time
	// isNeeded is whether a connection has waited for the answer because it had no other addresses.
	isNeeded atomic.Bool
	// superseded is closed if this lookup has succeeded, and then a later one.
	superseded chan struct{}
}

func (l *lookup) has(address net.IPAddr) bool {
	for _, own := range l.addresses {
		if isSameAddress(own, address) {
			return true
		}
	}
	return false
}

// hasSameAddresses ignores the order.
func (l *lookup) hasSameAddresses(other *lookup) bool {
	return all(l.addresses, other.has) && all(other.addresses, l.has)
}

func isSameAddress(one, other net.IPAddr) bool {
	return one.IP.Equal(other.IP) && one.Zone == other.Zone
}

// failure explains why the lookup gave no answer in time.
func (l *lookup) failure(host string) error {
	if l.isDone() && l.err != nil {
		return l.err
	}
	return &net.DNSError{Err: "no answer yet", Name: host, IsTimeout: true}
}

// hostRecord has the lookups of one name.
type hostRecord struct {
	// succeeded is the latest successful lookup, or nil. It has the last addresses.
	succeeded atomic.Pointer[lookup]
	// hasFailed is whether the latest lookup that has ended was a failure.
	hasFailed atomic.Bool

	// newest and refusedSince require the resolver's lock.
	newest *lookup
	// refusedSince has the time of the first unconfirmed refusal, for each URL with this name.
	refusedSince map[string]time.Time
}

func (h *hostRecord) hasSucceededAfter(moment time.Time) bool {
	answer := h.succeeded.Load()
	return answer != nil && answer.ended.After(moment)
}

// resolution has the addresses for a new connection. The other fields are nil for a fresh answer.
type resolution struct {
	addresses []net.IPAddr
	// lookupErr explains why these are the last addresses.
	lookupErr error
	// last is the lookup that returned the last addresses, and record belongs to its name.
	last   *lookup
	record *hostRecord
}

// laterAnswer returns the name's latest answer if these are last addresses that it has superseded.
func (r resolution) laterAnswer() *lookup {
	if r.last == nil {
		return nil
	}
	if latest := r.record.succeeded.Load(); latest != r.last {
		return latest
	}
	return nil
}

// awaitOtherAddresses returns the first answer that differs from these last addresses, or nil if the
// context ends first.
func (r resolution) awaitOtherAddresses(ctx context.Context) *lookup {
	answer := r.last
	for answer.hasSameAddresses(r.last) {
		select {
		case <-answer.superseded:
			answer = r.record.succeeded.Load()
		case <-ctx.Done():
			return nil
		}
	}
	return answer
}

// resolver runs at most one lookup per name. A lookup outlives the attempt that started it.
type resolver struct {
	// lifetime ends the lookups when the client closes.
	lifetime   context.Context
	lookupHost func(ctx context.Context, host string) ([]net.IPAddr, error)

	mu    sync.Mutex
	hosts map[string]*hostRecord
	// tried has the URLs at which a call has started because their names resolve. Each refresh of the
	// members clears it.
	tried []string
}

func newResolver(lifetime context.Context) *resolver {
	return &resolver{lifetime: lifetime, lookupHost: net.DefaultResolver.LookupIPAddr, hosts: map[string]*hostRecord{}}
}

// resolve returns a fresh answer if it arrives within the refresh wait, or else the last addresses.
// If they are missing or older than ageMax, it waits for the lookup until the context ends.
func (r *resolver) resolve(ctx context.Context, host string, refreshWait, ageMax time.Duration) (resolution, error) {
	if ip := net.ParseIP(host); ip != nil {
		return resolution{addresses: []net.IPAddr{{IP: ip}}}, nil
	}
	began := time.Now()
	record, current := r.start(host)
	last := record.succeeded.Load()
	if last == nil || began.Sub(last.ended) > ageMax {
		current.isNeeded.Store(true)
		if !current.await(ctx) {
			return resolution{}, ctx.Err()
		}
		return resolution{addresses: current.addresses}, current.err
	}

	if current.awaitAtMost(ctx, refreshWait) && current.err == nil {
		return resolution{addresses: current.addresses}, nil
	}
	return resolution{addresses: last.addresses, lookupErr: current.failure(host), last: last, record: record}, nil
}

// start returns a name's lookup in flight, and starts one if necessary.
func (r *resolver) start(host string) (*hostRecord, *lookup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[host]
	if record == nil {
		record = &hostRecord{refusedSince: map[string]time.Time{}}
		r.hosts[host] = record
	}
	if record.newest == nil || record.newest.isDone() {
		record.newest = &lookup{task: newTask(), superseded: make(chan struct{})}
		go r.run(host, record, record.newest)
	}
	return record, record.newest
}

func (r *resolver) run(host string, record *hostRecord, l *lookup) {
	defer close(l.done)
	ctx, cancel := context.WithTimeout(r.lifetime, lookupTimeout)
	defer cancel()
	l.addresses, l.err = r.lookupHost(ctx, host)
	l.ended = time.Now()
	record.hasFailed.Store(l.err != nil)
	if l.err != nil {
		return
	}
	if previous := record.succeeded.Swap(l); previous != nil {
		close(previous.superseded)
	}
}

// track looks up these names in the background, and forgets all others.
func (r *resolver) track(hosts []string) {
	for _, host := range hosts {
		r.start(host)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for host := range r.hosts {
		if !contains(hosts, host) {
			delete(r.hosts, host)
		}
	}
}

// pendingLookup returns a host whose lookup holds up connections, if there is one.
func (r *resolver) pendingLookup() (string, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for host, record := range r.hosts {
		if record.newest.isNeeded.Load() && !record.newest.isDone() {
			return host, true
		}
	}
	return "", false
}

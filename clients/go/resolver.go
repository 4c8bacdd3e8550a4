package highwater

// This file looks up host names in the background, and keeps each name's last addresses, so that a
// running client does not depend on a name server. docs/internals/clients.md explains the rules.

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// lookupTimeout fails a lookup that hangs, so that a later attempt starts a new one.
	// Not reached: the system's resolver gives up sooner with its usual settings.
	lookupTimeout = 30 * time.Second
	// unprobedAgeMax is the age up to which a client that knows no cluster uses last addresses. It
	// then waits for the lookup. Test: `TestClientWithoutAClusterUsesOnlyRecentAddresses`.
	unprobedAgeMax = time.Minute
	// lateAnswerAgeMax is how long an answer that came too late for one attempt is fresh for the next,
	// and exceeds the longest backoff. Without it, slow name servers would never give a fresh answer,
	// so the client could not follow a restore. An older answer needs a probe.
	// Test: `TestLateAnswerIsFreshOnlyForTheNextAttempts`.
	lateAnswerAgeMax = time.Second
	// confirmedAgeMax is how long an answer that follows a dispute is fresh, so that a client that
	// pauses between calls also follows a restore. An older answer needs a probe.
	// Test: `TestAnswerThatFollowsADisputeIsFreshForAMinute`.
	confirmedAgeMax = time.Minute
)

// lookup is a DNS lookup.
type lookup struct {
	task
	addresses []net.IPAddr
	err       error
	ended     time.Time
	// isNeeded is whether a connection has waited for the answer because it had no other addresses.
	isNeeded atomic.Bool
	// isLate is whether a connection has used the last addresses instead of waiting for the answer.
	isLate atomic.Bool
}

// hostRecord has the lookups of one name.
type hostRecord struct {
	// newest requires the resolver's lock.
	newest *lookup
	// succeeded is the latest successful lookup, or nil. It has the last addresses.
	succeeded atomic.Pointer[lookup]
	// disputedSince is the start of the first probe of the current dispute, or nil.
	disputedSince atomic.Pointer[time.Time]
}

// isConfirmed reports whether the answer followed a dispute, and is still fresh at that moment.
func (h *hostRecord) isConfirmed(answer *lookup, moment time.Time) bool {
	since := h.disputedSince.Load()
	return since != nil && answer.ended.After(*since) && moment.Sub(answer.ended) <= confirmedAgeMax
}

// resolution has the addresses for a new connection.
type resolution struct {
	addresses []net.IPAddr
	// lookupErr is nil for a fresh answer. Otherwise it explains why these are the last addresses.
	lookupErr error
}

// resolver runs at most one lookup per name. A lookup outlives the attempt that started it.
type resolver struct {
	// lifetime ends the lookups when the client closes.
	lifetime   context.Context
	lookupHost func(ctx context.Context, host string) ([]net.IPAddr, error)

	mu    sync.Mutex
	hosts map[string]*hostRecord
}

func newResolver(lifetime context.Context) *resolver {
	return &resolver{lifetime: lifetime, lookupHost: net.DefaultResolver.LookupIPAddr, hosts: map[string]*hostRecord{}}
}

// resolve returns a fresh answer if it arrives within the refresh wait, or else the last addresses.
// If they are missing or older than ageMax, it waits for the lookup until the context ends.
func (r *resolver) resolve(ctx context.Context, host string, refreshWait, ageMax time.Duration) (resolution, error) {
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

	hasEnded := current.awaitAtMost(ctx, refreshWait)
	if hasEnded && current.err == nil {
		record.disputedSince.Store(nil)
		return resolution{addresses: current.addresses}, nil
	}
	current.isLate.Store(true)
	if last.isLate.Load() && began.Sub(last.ended) <= lateAnswerAgeMax {
		return resolution{addresses: last.addresses}, nil
	}
	if record.isConfirmed(last, began) {
		return resolution{addresses: last.addresses}, nil
	}
	if hasEnded {
		return resolution{last.addresses, current.err}, nil
	}
	return resolution{last.addresses, &net.DNSError{Err: "no answer yet", Name: host, IsTimeout: true}}, nil
}

// noteProbe begins or ends a dispute, according to the result of a probe of the name's last addresses.
func (r *resolver) noteProbe(host string, started time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[host]
	if record == nil {
		return
	}
	if err == nil {
		record.disputedSince.Store(nil)
	} else if isDispute(err) {
		record.disputedSince.CompareAndSwap(nil, &started)
	}
}

// start returns a name's lookup in flight, and starts one if necessary.
func (r *resolver) start(host string) (*hostRecord, *lookup) {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.hosts[host]
	if record == nil {
		record = new(hostRecord)
		r.hosts[host] = record
	}
	if record.newest == nil || record.newest.isDone() {
		record.newest = &lookup{task: newTask()}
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
	if l.err == nil {
		record.succeeded.Store(l)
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

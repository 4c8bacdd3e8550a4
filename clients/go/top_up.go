package highwater

// This file sends the requests that only a reserve needs, and logs why a reserve is limited. A read
// or a top-up is the handle's current refill, so a discard replaces it like any other. Each has
// one of the client's slots.

import (
	"fmt"
	"log"
)

// The causes that limit a reserve. Each is the format of the rest of its warning.
const (
	limitedByTime = ": a time-based sequence has no reserve, because its ids would carry an old time; " +
		"set a minimum range size to cover an outage"
	limitedByRemaining = " to %d ids, which is 0.01%% of those that remain; " +
		"raise the sequence's max_value if its key allows that"
	limitedBySmallLeases = " to %d ids for now, because leases are small; " +
		"raise the sequence's max_lease, the quota or the handle's maximum"
	limitedByRejection = " to %d ids for now, because the cluster rejected a lease: %v"
	limitedByRead      = ", because the sequence cannot be read: %v"
)

// readSequence reads the sequence without the lock, and sets the target.
func (s *Sequence) readSequence(from origin) {
	ctx, cancel := s.refillContext()
	defer cancel()
	state, err := s.client.readLocally(ctx, s.name, func() bool { return s.isReplaced(from) })

	s.endOptionalRefill(from, err, func() { s.finishRead(state, err) })
}

// topUp leases ids for the reserve without the lock.
func (s *Sequence) topUp(from origin, count uint64) {
	ctx, cancel := s.refillContext()
	defer cancel()
	grant, limit, err := s.client.leaseUpTo(ctx, s.name, count, topUp, call{isAbandoned: func() bool { return s.isReplaced(from) }})
	if err != nil && err.kind != ErrRefused {
		s.endRefill(from, grant, limit, err, true)
		return
	}

	s.endOptionalRefill(from, err, func() { s.finishTopUp(from, grant, limit, err) })
}

// endOptionalRefill runs finish under the lock if the read or top-up is still current, and passes
// its slot on.
func (s *Sequence) endOptionalRefill(from origin, err *Error, finish func()) {
	needsPause := err != nil && err.kind == ErrRefused && err.Code == "quota"
	s.lock()
	s.hasSpareSlot = !needsPause
	if s.client.isLive() && !s.isReplaced(from) {
		finish()
	}
	if needsPause {
		// This goroutine logs next, and a logger that blocks must not keep the slot.
		go s.client.slots.releaseAfterPause(s.client.caller.sender.lifetime)
	}
	s.unlockAfterRefill()
}

// unlockAfterRefill releases the refill's slot, unless the handle's next refill has taken it. A
// top-up therefore precedes another handle's read. It logs last, so that a slow log delays no caller.
func (s *Sequence) unlockAfterRefill() {
	warnings, hasSpareSlot := s.warnings, s.hasSpareSlot
	s.warnings, s.hasSpareSlot = nil, false
	s.unlock()
	if hasSpareSlot {
		s.client.slots.release()
	}
	for _, warning := range warnings {
		log.Print(warning)
	}
}

// The remaining methods require the lock.

func (s *Sequence) finishRead(state sequenceState, err *Error) {
	s.isRefilling = false
	if err == nil {
		s.reserve.recordRead(state.remaining, state.isTimeBased)
	} else {
		s.reserve.endRead()
	}
	if s.reserve.hasRead() {
		s.warnOfLimit()
	} else {
		s.warnOnce(limitedByRead, err)
	}
	s.refillForWaiters()
	// If calls are rare, each one begins a read, so none would begin a lease.
	s.refillIfLow()
}

// finishTopUp ends a top-up that the cluster granted or rejected.
func (s *Sequence) finishTopUp(from origin, grant Grant, limit uint64, rejection *Error) {
	s.isRefilling = false
	if limit != 0 {
		s.sizer.setLimit(s.client.now(), limit)
	}
	if rejection != nil {
		if s.reserve.endTopUps(s.buffer.size) {
			s.warnOnce(limitedByRejection, s.reserve.target, rejection)
		}
	} else {
		s.forgetFailure()
		s.buffer.put(leasedSpan{span{grant.First, grant.Increment, grant.Count}, from})
		if s.reserve.recordTopUp(s.buffer.size) {
			s.warnOnce(limitedBySmallLeases, s.reserve.target)
		}
		s.settle(nil)
		s.warnOfLimit()
		if s.demand == 0 {
			s.refillIfLow()
		}
	}
	s.refillForWaiters()
}

// warnOfLimit warns if the sequence limits the target. Only a refill calls it, so no caller logs.
func (s *Sequence) warnOfLimit() {
	switch {
	case !s.reserve.hasRead() || !s.reserve.isAtLimit():
	case s.reserve.isTimeBased:
		s.warnOnce(limitedByTime)
	default:
		s.warnOnce(limitedByRemaining, s.reserve.target)
	}
}

// warnOnce prepares the warning for unlockAfterRefill, unless the handle has logged its cause before.
func (s *Sequence) warnOnce(cause string, arguments ...any) {
	if !contains(s.loggedCauses, cause) {
		s.loggedCauses = append(s.loggedCauses, cause)
		s.warnings = append(s.warnings, "the reserve of "+s.name+" is limited"+fmt.Sprintf(cause, arguments...))
	}
}

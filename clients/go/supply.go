package highwater

// This file keeps a handle's buffer filled, and serves waiting callers in order of arrival.
//
// At most one refill is current. A discard replaces it, and the range of a replaced refill never
// enters the buffer. While any caller waits, a refill is in flight and the lane is closed.
//
// With MaxAge, only the first caller in line drops expired ranges. A later caller therefore cannot
// starve a batch that needs several leases.

import (
	"container/list"
	"context"
	"runtime"
	"time"
)

// refillPause is the pause after a failed refill, unless a caller is waiting.
const refillPause = time.Second

// waiter is a blocked call. Its result is set under the lock, before done is closed.
type waiter struct {
	count, ceiling uint64
	// began is the time of the call, if the handle has MaxAge.
	began time.Time
	// refillsBefore is the number of refills that had begun when the caller arrived.
	refillsBefore uint64
	// problemBefore is the latest error response to a refill when the caller arrived.
	problemBefore *problem
	done          chan struct{}
	spans         []span
	err           *Error
}

func (s *Sequence) lock() {
	s.mu.Lock()
	s.buffer.closeLane()
}

// unlock opens the lane for the ids that callers can take before one of them must start a refill
// or measure the rate.
func (s *Sequence) unlock() {
	count := lesser(s.buffer.size, s.reserve.idsBeforeCheck(s.buffer.used))
	if !s.isRefilling {
		if s.place == nil {
			count = lesser(count, s.reserve.idsBeforeRefill(s.buffer.size, s.lead))
		} else {
			// While the handle waits for a slot, a call starts only a refill for the lead.
			count = lesser(count, idsAbove(s.buffer.size, s.lead))
		}
	}
	if s.demand == 0 && count > 0 {
		s.openLane(count)
	}
	s.mu.Unlock()
}

// take returns the next count ids, all or none.
func (s *Sequence) take(ctx context.Context, count, ceiling uint64) ([]span, *Error) {
	s.lock()
	if s.isClosed {
		s.unlock()
		return nil, s.closedError()
	}
	var began time.Time
	if s.bounds.maxAge != unlimitedAge {
		if began = time.Now(); s.demand == 0 {
			s.buffer.dropExpired(s.bounds.maxAge, began, s.refills.Load())
		}
	}
	if s.demand == 0 && count <= s.buffer.size {
		defer s.unlock()
		defer s.refillIfLow()
		return s.takeBuffered(count, ceiling)
	}
	w := &waiter{count: count, ceiling: ceiling, began: began, refillsBefore: s.refills.Load(), done: make(chan struct{})}
	w.problemBefore = s.lastProblem.problem
	entry := s.waiters.PushBack(w)
	s.demand += count
	s.refillForWaiters()
	s.unlock()

	ctx, cancel := context.WithTimeout(ctx, s.client.timeout)
	defer cancel()
	select {
	case <-w.done:
	case <-ctx.Done():
		s.expire(ctx, entry)
	}
	return w.spans, w.err
}

// expire fails a waiting call, unless it has just been served.
func (s *Sequence) expire(ctx context.Context, entry *list.Element) {
	s.lock()
	defer s.unlock()
	w := entry.Value.(*waiter)
	if w.spans != nil || w.err != nil {
		return
	}
	if w.err = s.client.caller.sender.timedOut(ctx, "ids of "+s.name); s.failure.isTransient() {
		w.err = s.failure.expired(ctx)
	}
	w.err = s.lastProblem.explain(w.err, w.problemBefore)
	s.release(entry)
	s.settle(nil)
}

// drop discards the buffered ids and the current refill.
func (s *Sequence) drop() {
	s.client.fence.forgetCache(s.name)
	s.lock()
	defer s.unlock()
	s.abandonIDs()
	// Start small again, or frequent discards would double the range each time.
	s.sizer = newSizer(s.bounds)
	s.reserve.discard()
	s.forgetFailure()
	s.refillForWaiters()
}

// gatherAndRefill lets the callers that are ready to run queue up and share one lease, because with
// a MaxAge of 0 they could not use it later.
func (s *Sequence) gatherAndRefill(refillsBefore uint64) {
	runtime.Gosched()
	s.lock()
	defer s.unlock()
	if refillsBefore == s.refills.Load() {
		if s.isRefilling = false; s.demand > 0 {
			s.beginRefill(false)
		}
	}
}

// refillContext ends a refill before its callers time out, so that they receive its error.
func (s *Sequence) refillContext() (context.Context, context.CancelFunc) {
	margin := lesser(s.client.timeout/10, 100*time.Millisecond)
	return context.WithTimeout(s.client.caller.sender.lifetime, s.client.timeout-margin)
}

func (s *Sequence) isReplaced(from origin) bool { return from.number != s.refills.Load() }

// refill leases a range without the lock.
func (s *Sequence) refill(from origin, count uint64, hasSlot bool) {
	ctx, cancel := s.refillContext()
	defer cancel()
	// A replaced refill stops retrying, but its response must still reach the fence.
	isReplaced := func() bool { return s.isReplaced(from) }
	onProblem := func(failed *failure) {
		s.lock()
		defer s.unlock()
		if !isReplaced() {
			s.lastProblem.record(failed.toError(ErrUnavailable))
		}
	}
	grant, limit, err := s.client.leaseUpTo(ctx, s.name, count, usualRange, call{isAbandoned: isReplaced, onProblem: onProblem})
	s.endRefill(from, grant, limit, err, hasSlot)
}

// endRefill takes the lock, and applies the result of a usual range or the failure of a top-up.
func (s *Sequence) endRefill(from origin, grant Grant, limit uint64, err *Error, hasSlot bool) {
	s.lock()
	s.hasSpareSlot = hasSlot
	// A repeat replaces the refill that finds it, but must still be reported.
	isUnobserved := err != nil && s.demand == 0 && (!s.isReplaced(from) || err == s.client.fence.repeat(s.name))
	// Client.Close cancels the refill, and then fails the waiting callers itself.
	isLive := s.client.isLive()
	if isLive && !s.isReplaced(from) {
		s.finishRefill(from, grant, limit, err)
	}
	s.unlockAfterRefill()
	if isLive && isUnobserved {
		s.client.onRefillError(s.name, err)
	}
}

// The remaining methods require the lock.

// openLane lets callers take up to count ids without the lock. With MaxAge, that ends when the ids
// expire or a call must renew them.
func (s *Sequence) openLane(count uint64) {
	if s.bounds.maxAge == unlimitedAge {
		s.buffer.lane.Store(s.buffer.newLane(count, time.Time{}))
		return
	}
	until := s.buffer.spans[0].sent.Add(s.bounds.maxAge)
	if !s.isRefilling && s.renewAt().Before(until) {
		until = s.renewAt()
	}
	s.buffer.timedLane.Store(s.buffer.newLane(count, until))
}

// renewAt returns when the newest range is about to expire. The buffer must not be empty.
func (s *Sequence) renewAt() time.Time {
	return s.buffer.spans[len(s.buffer.spans)-1].sent.Add(s.bounds.usableAge())
}

func (s *Sequence) finishRefill(from origin, grant Grant, limit uint64, err *Error) {
	s.isRefilling = false
	if limit != 0 {
		s.sizer.setLimit(s.client.now(), limit)
	}
	if err != nil {
		s.failure = err
		s.refillAfter = s.client.now().Add(withJitter(refillPause))
		s.sizer.skipMeasurement()
		s.reserve.skipMeasurement()
		// The error may come from the check of the nodes, whose responses the refill does not see.
		s.lastProblem.record(err)
		if err.Code == "retired" {
			s.buffer.clear()
		}
		s.settle(func(w *waiter) *Error {
			// A caller that arrived during this refill gets another, because the error may predate it.
			if w.refillsBefore < s.refills.Load() || err.kind == ErrFenced {
				return s.lastProblem.explain(err, w.problemBefore)
			}
			return nil
		})
	} else {
		hadWaiters := s.demand > 0
		s.forgetFailure()
		s.buffer.put(leasedSpan{span{grant.First, grant.Increment, grant.Count}, from})
		s.lead = lesser(s.sizer.lowWater(grant.Count), grant.Count)
		hasExpired := time.Since(from.sent) >= s.bounds.maxAge
		if hasExpired {
			s.sizer.bursts.forget()
		}
		s.settle(nil)
		s.warnOfLimit()
		// If each call leaves the buffer low, calls begin only ranges, so a reserve needs a plan now.
		// If this range expired in flight, a prefetched one probably would too.
		if (hadWaiters || s.bounds.reserve > 0) && s.demand == 0 && !hasExpired {
			s.refillIfLow()
		}
	}
	s.refillForWaiters()
}

func (s *Sequence) abandonIDs() {
	s.buffer.clear()
	s.refills.Add(1)
	s.isRefilling = false
	s.leaveQueue()
}

func (s *Sequence) forgetFailure() {
	s.failure = nil
	s.refillAfter = time.Time{}
	s.lastProblem.isResolved = true
}

// refillIfLow begins the refill that is due, or renews a buffer that is about to expire, unless the
// new range would expire unused.
func (s *Sequence) refillIfLow() {
	kind, count := s.reserve.plan(s.buffer.size, s.lead)
	if kind == noRefill && s.bounds.maxAge != unlimitedAge && time.Until(s.renewAt()) <= 0 {
		kind = usualRange
	}
	if kind == noRefill || s.sizer.isQuiet() || s.isRefilling {
		return
	}
	now := s.client.now()
	if now.Before(s.refillAfter) {
		return
	}
	needsSlot := s.bounds.reserve > 0 && s.buffer.size > s.lead
	if needsSlot && !s.acquireSlot() {
		return
	}
	switch kind {
	case usualRange:
		s.beginRefill(needsSlot)
	case sequenceRead:
		go s.readSequence(s.newRefill())
	case topUp:
		go s.topUp(s.newRefill(), s.sizer.limited(now, count))
	}
}

// refillForWaiters ensures that a refill is in flight for the waiting callers, or fails them if
// the sequence is fenced.
func (s *Sequence) refillForWaiters() {
	if s.demand == 0 || s.isRefilling {
		return
	}
	if err := s.client.fence.repeat(s.name); err != nil {
		// The goroutine that found the repeat may not have dropped the ids yet.
		s.buffer.clear()
		s.settle(func(*waiter) *Error { return err })
		return
	}
	if s.bounds.maxAge == 0 {
		s.isRefilling = true
		go s.gatherAndRefill(s.refills.Load())
		return
	}
	s.beginRefill(false)
}

func (s *Sequence) beginRefill(hasSlot bool) {
	// If a caller waits, all buffered ids are reserved for its batch.
	reserved := lesser(s.demand, s.buffer.size)
	go s.refill(s.newRefill(), s.sizer.next(s.client.now(), s.buffer.used+reserved, s.demand-reserved), hasSlot)
}

// newRefill makes a new refill the current one.
func (s *Sequence) newRefill() origin {
	s.isRefilling = true
	return origin{s.refills.Add(1), time.Now()}
}

// settle serves callers in order. One that lacks ids fails with the result of errorFor. If the
// function or its result is nil, that caller and all later ones keep waiting.
func (s *Sequence) settle(errorFor func(*waiter) *Error) {
	for entry := s.waiters.Front(); entry != nil; entry = s.waiters.Front() {
		w := entry.Value.(*waiter)
		s.buffer.dropExpired(s.bounds.maxAge, w.began, w.refillsBefore)
		if w.count <= s.buffer.size {
			w.spans, w.err = s.takeBuffered(w.count, w.ceiling)
		} else if errorFor == nil {
			return
		} else if w.err = errorFor(w); w.err == nil {
			return
		}
		s.release(entry)
	}
}

func (s *Sequence) release(entry *list.Element) {
	w := s.waiters.Remove(entry).(*waiter)
	s.demand -= w.count
	close(w.done)
}

func (s *Sequence) takeBuffered(count, ceiling uint64) ([]span, *Error) {
	if last := s.buffer.at(count - 1); last > ceiling {
		return nil, newError(ErrOverflow, "id %d of %s is above 2^63 - 1; use NextUint64 or NextBatchUint64", last, s.name)
	}
	spans := s.buffer.take(count)
	if s.buffer.used >= s.reserve.nextCheck {
		s.reserve.check(s.client.now(), s.buffer.used)
	}
	return spans, nil
}

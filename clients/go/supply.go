package highwater

// This file keeps a handle's buffer filled, and serves waiting callers in order of arrival.
//
// At most one refill is current. A discard replaces it, and the range of a replaced refill never
// enters the buffer. While any caller waits, a refill is in flight and the lane is closed.

import (
	"container/list"
	"context"
	"time"
)

// refillPause is the pause after a failed refill, unless a caller is waiting.
const refillPause = time.Second

// waiter is a blocked call. Its result is set under the lock, before done is closed.
type waiter struct {
	count, ceiling uint64
	// refillsBefore is the number of refills that had begun when the caller arrived.
	refillsBefore uint64
	done          chan struct{}
	spans         []span
	err           *Error
}

func (s *Sequence) lock() {
	s.mu.Lock()
	s.buffer.closeLane()
}

// unlock opens the lane for the ids that callers can take before one of them must start a refill.
func (s *Sequence) unlock() {
	switch size := s.buffer.size; {
	case s.demand > 0:
	case !s.mayRefill():
		s.buffer.openLane(size)
	case size > s.lowWater:
		s.buffer.openLane(size - s.lowWater - 1)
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
	if s.demand == 0 && count <= s.buffer.size {
		defer s.unlock()
		defer s.refillIfLow()
		return s.takeBuffered(count, ceiling)
	}
	w := &waiter{count: count, ceiling: ceiling, refillsBefore: s.refills.Load(), done: make(chan struct{})}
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
	s.forgetFailure()
	s.refillForWaiters()
}

// refill leases a range without the lock.
func (s *Sequence) refill(number, count uint64) {
	// A refill ends before its callers time out, so that they receive its error.
	ctx, cancel := context.WithTimeout(s.client.caller.lifetime, s.client.timeout*9/10)
	defer cancel()
	// A replaced refill stops retrying, but its response must still reach the fence.
	isReplaced := func() bool { return number != s.refills.Load() }
	grant, limit, err := s.client.leaseUpTo(ctx, s.name, count, isReplaced)

	s.lock()
	if err != nil && err.repeatsIDs {
		s.unreported = err
		if isReplaced() {
			// A later refill may have passed the fence only because this one raised the mark.
			s.buffer.clear()
		}
	}
	isUnobserved := err != nil && s.demand == 0 && (!isReplaced() || err.repeatsIDs)
	// Client.Close cancels the refill, and then fails the waiting callers itself.
	isLive := s.client.caller.lifetime.Err() == nil
	if isLive && !isReplaced() {
		s.finishRefill(grant, limit, err)
	}
	s.unlock()
	if isLive && isUnobserved {
		s.client.onRefillError(s.name, err)
	}
}

// The remaining methods require the lock.

func (s *Sequence) finishRefill(grant Grant, limit uint64, err *Error) {
	s.isRefilling = false
	if limit != 0 {
		s.sizer.setLimit(time.Now(), limit)
	}
	switch {
	case s.unreported != nil:
		s.sizer.skipMeasurement()
	case err != nil:
		s.failure, s.refillAfter = err, time.Now().Add(withJitter(refillPause))
		s.sizer.skipMeasurement()
		if err.Code == "retired" {
			s.buffer.clear()
		}
		s.settle(func(w *waiter) *Error {
			// A caller that arrived during this refill gets another, because the error may predate it.
			if w.refillsBefore < s.refills.Load() || err.kind == ErrFenced {
				return err
			}
			return nil
		})
	default:
		hadWaiters := s.demand > 0
		s.forgetFailure()
		s.buffer.put(span{grant.First, grant.Increment, grant.Count})
		s.lowWater = s.sizer.lowWater(grant.Count)
		if s.settle(nil); hadWaiters && s.demand == 0 {
			s.refillIfLow()
		}
	}
	s.refillForWaiters()
}

func (s *Sequence) abandonIDs() {
	s.buffer.clear()
	s.refills.Add(1)
	s.isRefilling = false
}

func (s *Sequence) forgetFailure() { s.failure, s.refillAfter = nil, time.Time{} }

func (s *Sequence) mayRefill() bool {
	return !s.isRefilling && s.unreported == nil && len(s.buffer.spans) < 2
}

func (s *Sequence) refillIfLow() {
	if s.buffer.size <= s.lowWater && s.mayRefill() && !time.Now().Before(s.refillAfter) {
		s.beginRefill()
	}
}

// refillForWaiters ensures that a refill is in flight for the waiting callers, or reports to them
// the error that stops refills.
func (s *Sequence) refillForWaiters() {
	if s.demand == 0 || s.isRefilling {
		return
	}
	if err := s.unreported; err != nil {
		s.settle(func(*waiter) *Error {
			s.unreported = nil
			return err
		})
		return
	}
	s.beginRefill()
}

func (s *Sequence) beginRefill() {
	// If a caller waits, all buffered ids are reserved for its batch.
	reserved := lesser(s.demand, s.buffer.size)
	s.isRefilling = true
	go s.refill(s.refills.Add(1), s.sizer.next(time.Now(), s.buffer.used+reserved, s.demand-reserved))
}

// settle serves callers in order. One that lacks ids fails with the result of errorFor. If the
// function or its result is nil, that caller and all later ones keep waiting.
func (s *Sequence) settle(errorFor func(*waiter) *Error) {
	for entry := s.waiters.Front(); entry != nil; entry = s.waiters.Front() {
		w := entry.Value.(*waiter)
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
	return s.buffer.take(count), nil
}

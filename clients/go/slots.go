package highwater

// This file limits the refills that only the reserves of a client need, so that many names cannot
// crowd out its callers. A handle's lock comes before the lock of the slots.

import (
	"container/list"
	"context"
	"sync"
	"time"
)

const (
	// slotsMax is the number of a client's slots.
	// Test: `TestManyNamesShare4SlotsInOrderAndNoCallerWaitsForOne`.
	slotsMax = 4
	// quotaPause is how long a slot stays unused after a quota has rejected a read or a top-up.
	quotaPause = time.Second
)

// slots passes a released slot directly to the first handle in the queue, so that no other handle
// can overtake it.
type slots struct {
	// pause is sleep, which tests replace.
	pause func(context.Context, time.Duration)

	mu    sync.Mutex
	taken int
	// queue has a *Sequence per waiting handle, in the order of their requests.
	queue list.List
}

// acquire takes a slot and returns nil, or returns the handle's new place in the queue.
func (s *slots) acquire(handle *Sequence) *list.Element {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken == slotsMax {
		return s.queue.PushBack(handle)
	}
	s.taken++
	return nil
}

// leaveQueue removes a place, unless its turn has just come.
func (s *slots) leaveQueue(place *list.Element) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue.Remove(place)
}

// release offers a slot to the queued handles until one uses it. The caller must hold no lock.
func (s *slots) release() {
	for next := s.nextOrFree(); next != nil; next = s.nextOrFree() {
		if next.offerSlot() {
			return
		}
	}
}

// releaseAfterPause releases a slot after a quota rejection. The pause ends early with the context.
func (s *slots) releaseAfterPause(ctx context.Context) {
	s.pause(ctx, quotaPause)
	s.release()
}

// nextOrFree removes the first handle from the queue. If there is none, it frees a slot.
func (s *slots) nextOrFree() *Sequence {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first := s.queue.Front(); first != nil {
		return s.queue.Remove(first).(*Sequence)
	}
	s.taken--
	return nil
}

func sleep(ctx context.Context, duration time.Duration) {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// offerSlot reports whether the handle has begun a refill in the slot for which it waited.
func (s *Sequence) offerSlot() bool {
	s.lock()
	defer s.unlock()
	// A discard or a close may have ended the wait.
	if s.place == nil || !s.client.isLive() {
		return false
	}
	s.leaveQueue()
	s.hasSpareSlot = true
	s.refillIfLow()
	isUsed := !s.hasSpareSlot
	s.hasSpareSlot = false
	return isUsed
}

// The remaining methods require the handle's lock.

// acquireSlot reports whether the handle has a slot for a new refill. Otherwise it is in the queue.
func (s *Sequence) acquireSlot() bool {
	if s.hasSpareSlot {
		s.hasSpareSlot = false
		return true
	}
	if s.place == nil {
		s.place = s.client.slots.acquire(s)
	}
	return s.place == nil
}

func (s *Sequence) leaveQueue() {
	if s.place != nil {
		s.client.slots.leaveQueue(s.place)
		s.place = nil
	}
}

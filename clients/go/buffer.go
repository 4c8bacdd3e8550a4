package highwater

import (
	"sync/atomic"
	"time"
)

// span is a run of ids with a constant step.
type span struct{ first, increment, count uint64 }

func (s span) at(index uint64) uint64 { return s.first + index*s.increment }

// origin describes the refill that leased a range.
type origin struct {
	number uint64
	// sent is a time before the first attempt of the lease.
	sent time.Time
}

// leasedSpan is the unused part of a leased range.
type leasedSpan struct {
	span
	origin
}

// lane is a prefix of the buffer from which goroutines take ids without a lock. A goroutine claims
// an index by incrementing claims, and owns that id only if the index is below count.
type lane struct {
	span
	last   uint64
	claims atomic.Uint64
	// until is the time from which a timed lane must not be used.
	until time.Time
}

// buffer holds the ids of one sequence in the order of their grants. Its methods require the
// handle's lock. Its fields are exact only while the lane is closed.
type buffer struct {
	// A handle with MaxAge uses timedLane, so that other handles need not check for a limit.
	lane, timedLane atomic.Pointer[lane]
	spans           []leasedSpan
	size            uint64
	// used is the total number of ids taken.
	used uint64
}

// tryTake takes the next id from the lane, unless the lane is nil or has an id above ceiling.
func (l *lane) tryTake(ceiling uint64) (uint64, bool) {
	if l != nil && l.last <= ceiling {
		if index := l.claims.Add(1) - 1; index < l.count {
			return l.at(index), true
		}
	}
	return 0, false
}

// newLane returns a lane with up to count ids. The buffer must not be empty.
func (b *buffer) newLane(count uint64, until time.Time) *lane {
	ids := b.spans[0].span
	ids.count = lesser(ids.count, count)
	return &lane{span: ids, last: ids.at(ids.count - 1), until: until}
}

// closeLane makes all later claims fail, and removes the claimed ids from the buffer.
func (b *buffer) closeLane() {
	l := b.lane.Swap(nil)
	if l == nil {
		l = b.timedLane.Swap(nil)
	}
	if l != nil {
		b.take(lesser(l.claims.Swap(l.count), l.count))
	}
}

func (b *buffer) put(ids leasedSpan) {
	b.spans = append(b.spans, ids)
	b.size += ids.count
}

// at returns a buffered id without taking it. The index must be below size.
func (b *buffer) at(index uint64) uint64 {
	spans := b.spans
	for ; index >= spans[0].count; spans = spans[1:] {
		index -= spans[0].count
	}
	return spans[0].at(index)
}

// take removes the next count ids, which must be buffered.
func (b *buffer) take(count uint64) []span {
	b.size -= count
	b.used += count
	var taken []span
	for count > 0 {
		head := &b.spans[0]
		part := lesser(count, head.count)
		taken = append(taken, span{head.first, head.increment, part})
		head.first = head.at(part)
		head.count -= part
		count -= part
		if head.count == 0 {
			b.spans = b.spans[1:]
		}
	}
	return taken
}

// dropExpired drops the ranges that had expired when a call began, except those of refills that
// began while it waited.
func (b *buffer) dropExpired(maxAge time.Duration, began time.Time, refillsBefore uint64) {
	for b.size > 0 && began.Sub(b.spans[0].sent) >= maxAge && b.spans[0].number <= refillsBefore {
		b.size -= b.spans[0].count
		b.spans = b.spans[1:]
	}
}

func (b *buffer) clear() {
	b.spans = nil
	b.size = 0
}

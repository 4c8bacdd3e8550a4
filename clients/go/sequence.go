package highwater

import (
	"container/list"
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Sequence is the handle that serves one sequence's ids from memory. It is safe for concurrent
// use. If one call returns before another starts, its ids are lower.
//
// A call waits only if too few ids are buffered, and uses its context only while it waits. A call
// that fails consumes no ids.
type Sequence struct {
	client *Client
	name   string
	bounds bounds
	// refills is the number of the current refill. It changes only under the lock.
	refills atomic.Uint64

	// Use lock and unlock, which close and reopen the buffer's lane.
	mu     sync.Mutex
	buffer buffer
	// waiters has a *waiter per blocked call, in order of arrival. demand is the sum of their counts.
	waiters list.List
	demand  uint64
	sizer   sizer
	reserve reserve
	// lead is the number of buffered ids at which the next range is due, apart from the reserve.
	lead        uint64
	isRefilling bool
	refillAfter time.Time
	// place is the handle's place in the queue for a slot, or nil.
	place *list.Element
	// hasSpareSlot is true while the holder of the lock has a slot that the next refill may use.
	hasSpareSlot bool
	// failure is the error of the last refill, if it failed.
	failure     *Error
	lastProblem lastProblem
	isClosed    bool
	// loggedCauses has the causes that have limited the reserve. warnings are not yet logged.
	loggedCauses []string
	warnings     []string
}

// Name returns the name of the sequence.
func (s *Sequence) Name() string { return s.name }

// Next returns the next id. It fails with [ErrOverflow] if the id is above [math.MaxInt64].
func (s *Sequence) Next(ctx context.Context) (int64, error) {
	if id, ok := s.buffer.lane.Load().tryTake(math.MaxInt64); ok {
		return int64(id), nil
	}
	return takeOne[int64](ctx, s, math.MaxInt64)
}

// NextUint64 is like [Sequence.Next] for a sequence whose ids may not fit an int64.
func (s *Sequence) NextUint64(ctx context.Context) (uint64, error) {
	if id, ok := s.buffer.lane.Load().tryTake(math.MaxUint64); ok {
		return id, nil
	}
	return takeOne[uint64](ctx, s, math.MaxUint64)
}

// NextBatch returns the next count ids, at most 1,000,000. They ascend, but may not be consecutive.
// It fails with [ErrOverflow] if one of them is above [math.MaxInt64].
func (s *Sequence) NextBatch(ctx context.Context, count int) ([]int64, error) {
	return takeBatch[int64](ctx, s, count, math.MaxInt64)
}

// NextBatchUint64 is like [Sequence.NextBatch] for a sequence whose ids may not fit an int64.
func (s *Sequence) NextBatchUint64(ctx context.Context, count int) ([]uint64, error) {
	return takeBatch[uint64](ctx, s, count, math.MaxUint64)
}

// Discard drops the buffered ids and any refill in flight, and makes the client reconnect. Call it
// after the sequence was advanced or retired. The dropped ids become a gap.
func (s *Sequence) Discard() {
	s.client.caller.sender.transport.disconnect()
	s.drop()
}

// Close releases the handle for all its users. Waiting and later calls fail with [ErrClosed], and
// the buffered ids become a gap. Close always returns nil.
func (s *Sequence) Close() error {
	s.client.forget(s)
	s.lock()
	defer s.unlock()
	s.isClosed = true
	s.abandonIDs()
	s.settle(func(*waiter) *Error { return s.closedError() })
	return nil
}

func (s *Sequence) closedError() *Error {
	return newError(ErrClosed, "the handle for sequence %s is closed; get a new one from an open client", s.name)
}

func takeOne[T int64 | uint64](ctx context.Context, s *Sequence, ceiling uint64) (T, error) {
	if l := s.buffer.timedLane.Load(); l != nil && time.Until(l.until) > 0 {
		if id, ok := l.tryTake(ceiling); ok {
			return T(id), nil
		}
	}
	spans, err := s.take(ctx, 1, ceiling)
	if err != nil {
		return 0, err
	}
	return T(spans[0].first), nil
}

func takeBatch[T int64 | uint64](ctx context.Context, s *Sequence, count int, ceiling uint64) ([]T, error) {
	if err := checkCount("count", count, batchMax); err != nil {
		return nil, err
	}
	spans, err := s.take(ctx, uint64(count), ceiling)
	if err != nil {
		return nil, err
	}
	ids := make([]T, 0, count)
	for _, part := range spans {
		for index := uint64(0); index < part.count; index++ {
			ids = append(ids, T(part.at(index)))
		}
	}
	return ids, nil
}

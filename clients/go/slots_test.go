package highwater

import (
	"context"
	"fmt"
	"path"
	"testing"
	"time"
)

// heldRead is a read that waits until the test sends the function that serves it.
type heldRead struct {
	name  string
	serve chan func(exchange) (response, *failure)
}

// manyNames opens handles, and ends a measurement of each in order, so that each needs a read.
func manyNames(w *worker, count int) ([]*Sequence, <-chan heldRead) {
	reads := make(chan heldRead, count)
	w.divert(isRead, func(e exchange) (response, *failure) {
		read := heldRead{path.Base(e.path), make(chan func(exchange) (response, *failure), 1)}
		reads <- read
		select {
		case serve := <-read.serve:
			return serve(e)
		case <-w.photos.client.caller.sender.lifetime.Done():
			return unavailable(e)
		}
	})
	handles := make([]*Sequence, count)
	for index := range handles {
		name := fmt.Sprint("tenant-", index)
		succeed(w.photos.client.CreateSequence(background, name))
		handles[index] = must(w.photos.client.Sequence(name))
		must(handles[index].Next(background))
	}
	w.elapsed.Add(int64(measurementDuration))
	for _, handle := range handles {
		must(handle.NextBatch(background, 2))
	}
	return handles, reads
}

// slotUse returns the number of taken slots and the number of queued handles.
func (w *worker) slotUse() [2]int {
	slots := &w.photos.client.slots
	slots.mu.Lock()
	defer slots.mu.Unlock()
	return [2]int{slots.taken, slots.queue.Len()}
}

func TestManyNamesShare4SlotsInOrderAndNoCallerWaitsForOne(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	handles, reads := manyNames(w, 50)
	equal(t, w.slotUse(), [2]int{4, 46})
	held := []heldRead{receive(t, reads), receive(t, reads), receive(t, reads), receive(t, reads)}

	equal(t, len(must(handles[49].NextBatch(background, 500))), 500)
	handles[4].Close()
	handles[5].Discard()
	equal(t, w.slotUse(), [2]int{4, 44})
	// One slot serves the whole queue.
	for _, handle := range handles[6:] {
		held[0].serve <- w.forward
		held[0] = receive(t, reads)
		equal(t, held[0].name, handle.name)
	}
	for _, read := range held {
		read.serve <- w.forward
	}

	waitUntil(t, func() bool { return w.slotUse() == [2]int{} })
	for index, handle := range handles {
		handle.lock()
		hasReserve := handle.buffer.size > 400
		handle.unlock()
		equal(t, hasReserve, index != 4 && index != 5)
	}
}

func TestReadThatAQuotaRejectsIsNotRetriedAndPausesItsSlotButNoCaller(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	pauses := make(chan time.Duration, 1)
	resume := make(chan struct{})
	w.photos.client.slots.pause = func(_ context.Context, duration time.Duration) {
		pauses <- duration
		<-resume
	}
	handles, reads := manyNames(w, 5)
	held := []heldRead{receive(t, reads), receive(t, reads), receive(t, reads), receive(t, reads)}

	held[0].serve <- requestLimit
	equal(t, receive(t, pauses), time.Second)
	equal(t, len(must(must(w.photos.client.Sequence(held[0].name)).NextBatch(background, 500))), 500)
	equal(t, w.slotUse(), [2]int{4, 1})
	equal(t, w.reads.Load(), 4)
	close(resume)

	equal(t, receive(t, reads).name, handles[4].name)
	equal(t, w.refillErrors.Load(), 0)
}

func TestCloseEndsThePausesOfTheSlotsAndNoQueuedHandleSendsARequest(t *testing.T) {
	w := newWorker(t, Config{Reserve: Outage(time.Hour)})
	pauses := make(chan struct{}, slotsMax)
	w.photos.client.slots.pause = func(ctx context.Context, _ time.Duration) {
		pauses <- struct{}{}
		sleep(ctx, time.Hour)
	}
	_, reads := manyNames(w, 10)
	for range make([]struct{}, slotsMax) {
		receive(t, reads).serve <- requestLimit
		receive(t, pauses)
	}

	w.photos.client.Close()

	waitUntil(t, func() bool { return w.slotUse() == [2]int{} })
	equal(t, w.reads.Load(), 4)
}

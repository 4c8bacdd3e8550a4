package highwater

import (
	"context"
	"time"
)

// task is work that one goroutine does, and that others may wait for. The goroutine sets the result
// before it closes done.
type task struct {
	started time.Time
	done    chan struct{}
}

func newTask() task { return task{started: time.Now(), done: make(chan struct{})} }

func (t task) isDone() bool {
	select {
	case <-t.done:
		return true
	default:
		return false
	}
}

// await waits until the task or the context ends, and reports whether the task has ended.
func (t task) await(ctx context.Context) bool {
	select {
	case <-t.done:
	case <-ctx.Done():
	}
	return t.isDone()
}

// awaitAtMost is await with a limit. The limit counts from the task's start, so a task that hangs
// delays only the first goroutines that wait for it.
func (t task) awaitAtMost(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithDeadline(ctx, t.started.Add(limit))
	defer cancel()
	return t.await(ctx)
}

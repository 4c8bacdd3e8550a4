package highwater

import (
	"context"
	"crypto/rand"
	"time"
)

// The module supports Go 1.19, which has neither min and max nor the package slices.

type ordered interface {
	~int | ~int64 | ~uint16 | ~uint64 | ~float64
}

func lesser[T ordered](one, other T) T {
	if other < one {
		return other
	}
	return one
}

func greater[T ordered](one, other T) T {
	if other > one {
		return other
	}
	return one
}

func clamp[T ordered](value, low, high T) T { return lesser(greater(value, low), high) }

func filter[T any](list []T, keep func(T) bool) []T {
	var kept []T
	for _, item := range list {
		if keep(item) {
			kept = append(kept, item)
		}
	}
	return kept
}

func some[T any](list []T, matches func(T) bool) bool { return len(filter(list, matches)) > 0 }

func all[T any](list []T, matches func(T) bool) bool { return len(filter(list, matches)) == len(list) }

func contains(list []string, wanted string) bool {
	return some(list, func(item string) bool { return item == wanted })
}

// withJitter lengthens a delay by up to 25%, so that workers that failed together do not retry
// together. Before Go 1.20, math/rand gives every process the same numbers.
func withJitter(delay time.Duration) time.Duration {
	var random [1]byte
	_, _ = rand.Read(random[:]) // A failure only removes the jitter.
	return delay + delay*time.Duration(random[0])/1024
}

func later(one, other time.Time) time.Time {
	if other.After(one) {
		return other
	}
	return one
}

// timeLeft returns the time until the deadline, which the context must have.
func timeLeft(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline)
}

// deliver reports whether the channel accepted the value before the context ended.
func deliver[T any](ctx context.Context, channel chan<- T, value T) bool {
	select {
	case channel <- value:
		return true
	case <-ctx.Done():
		return false
	}
}

package highwater

import (
	"context"
	"errors"
	"fmt"
)

// Every error of this package is an [*Error] that matches one of these values with [errors.Is].
var (
	// ErrRefused means that the cluster rejected the request. [Error.Code] has the reason.
	ErrRefused = errors.New("highwater: request rejected")
	// ErrUnavailable means that no node served the request in time.
	ErrUnavailable = errors.New("highwater: cluster unavailable")
	// ErrUnknownOutcome means that the request may have been applied. Ids that were granted but
	// never received become a gap.
	ErrUnknownOutcome = errors.New("highwater: the request may have been applied")
	// ErrFenced means that a node belongs to another cluster, or to one that was restored with
	// too small an advance. Stop taking ids, because later ones may be duplicates. After a grant
	// that repeats ids, the client returns no further id of that sequence. Repair the cause, and
	// then restart.
	ErrFenced = errors.New("highwater: fenced")
	// ErrClosed means that the handle or the client is closed.
	ErrClosed = errors.New("highwater: closed")
	// ErrOverflow means that an id does not fit an int64. The call consumed no id.
	ErrOverflow = errors.New("highwater: id overflows int64")
	// ErrInvalid means that an argument, a setting or a file that it names is invalid.
	ErrInvalid = errors.New("highwater: invalid argument")
)

// Outcome states whether a failed request may have been applied.
type Outcome string

// The outcomes, named as in the HTTP API.
const (
	OutcomeNotApplied Outcome = "not_applied"
	OutcomeUnknown    Outcome = "unknown"
)

// Error describes a failed call. If the call timed out or was canceled, the error also matches
// [context.DeadlineExceeded] or [context.Canceled].
type Error struct {
	// Code is the node's stable error code, such as "exhausted", if a node returned the error.
	Code string

	kind      error
	message   string
	cause     error
	problem   *problem
	isTimeout bool
}

func newError(kind error, format string, arguments ...any) *Error {
	return &Error{kind: kind, message: fmt.Sprintf(format, arguments...)}
}

func (e *Error) Error() string { return fmt.Sprintf("%v: %s", e.kind, e.message) }

// Is reports whether target is the kind of this error, such as [ErrRefused]. A timeout also matches
// [context.DeadlineExceeded].
func (e *Error) Is(target error) bool {
	return target == e.kind || e.isTimeout && target == context.DeadlineExceeded
}

// Unwrap returns the underlying error of the network, a context or a file, if there is one.
func (e *Error) Unwrap() error { return e.cause }

// Outcome returns whether the request may have been applied.
func (e *Error) Outcome() Outcome {
	if e.kind == ErrUnknownOutcome || e.kind == ErrFenced {
		return OutcomeUnknown
	}
	return OutcomeNotApplied
}

// isTransient reports whether a later call may succeed without any action by an operator.
func (e *Error) isTransient() bool {
	return e != nil && (e.kind == ErrUnavailable || e.kind == ErrUnknownOutcome)
}

// causedBy returns a copy of the error that wraps cause.
func (e Error) causedBy(cause error) *Error {
	e.cause = cause
	return &e
}

// expired returns a copy of the error for a call that was canceled or has no time left.
func (e Error) expired(ctx context.Context) *Error {
	if e.isTimeout = ctx.Err() != context.Canceled; !e.isTimeout {
		e.cause = context.Canceled
	} else if e.cause == nil {
		e.cause = context.DeadlineExceeded
	}
	return &e
}

func timedOut(ctx context.Context, awaited string) *Error {
	if ctx.Err() == context.Canceled {
		return newError(ErrUnavailable, "canceled while waiting for %s", awaited).expired(ctx)
	}
	return newError(ErrUnavailable, "timed out waiting for %s; %s", awaited, timeoutHint).expired(ctx)
}

func clientClosed() *Error { return newError(ErrClosed, "the client is closed; create a new one") }

// public converts an internal error, so that a nil pointer becomes a nil interface.
func public(err *Error) error {
	if err == nil {
		return nil
	}
	return err
}

package highwater

// lastProblem is the latest error response to a handle's refills, from which a caller that times out
// learns the cause.
type lastProblem struct {
	problem *problem
	message string
	// isResolved is whether a refill has succeeded since.
	isResolved bool
}

// record ignores an error that no node returned.
func (p *lastProblem) record(err *Error) {
	if err.problem != nil {
		*p = lastProblem{problem: err.problem, message: err.message}
	}
}

// explain adds the problem to the error of a caller that timed out. before was the latest problem
// when the caller arrived. Once resolved, it does not explain the wait.
func (p *lastProblem) explain(err *Error, before *problem) *Error {
	if p.problem == nil || !err.isTransient() {
		return err
	}
	if p.problem == err.problem {
		return err
	}
	if p.problem == before && p.isResolved {
		return err
	}
	explained := *err
	explained.Code = p.problem.Code
	explained.problem = p.problem
	explained.message += "; the last error response: " + p.message
	return &explained
}

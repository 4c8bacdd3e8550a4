// Remembers the latest error response to a handle's refills, so that a caller that times out learns the cause.

import { HighwaterError, isTransient, type Problem, Unavailable, UnknownOutcome } from "./errors.js";

export class LastProblem {
  #problem: Problem | undefined;
  #isResolved = false;

  get problem(): Problem | undefined {
    return this.#problem;
  }

  record(problem: Problem): void {
    this.#problem = problem;
    this.#isResolved = false;
  }

  /** Records that a refill has succeeded since the problem. */
  resolve(): void {
    this.#isResolved = true;
  }

  /**
   * Adds the problem to the error of a caller that timed out. `problemBefore` was the latest problem when the caller
   * arrived. Once resolved, it does not explain the wait.
   */
  explain(error: unknown, problemBefore: Problem | undefined): unknown {
    const problem = this.#problem;
    if (!problem || !(error instanceof HighwaterError) || !isTransient(error)) return error;
    if (problem === error.problem) return error;
    if (problem === problemBefore && this.#isResolved) return error;
    const cause = [`the last error response was ${problem.code}: ${problem.detail}`, problem.hint].filter(Boolean);
    const message = [error.message, ...cause].join("; ");
    return error instanceof UnknownOutcome ? new UnknownOutcome(message, problem) : new Unavailable(message, problem);
  }
}

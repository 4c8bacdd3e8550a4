// The errors of a call. Invalid arguments raise TypeError or RangeError instead.

/** `not_applied` if the request changed nothing, and `unknown` if it may have been applied. */
export type Outcome = "not_applied" | "unknown";

/** A node's error response (RFC 9457). */
export interface Problem {
  readonly code: string;
  readonly outcome: string;
  readonly retryable: boolean;
  readonly status?: number;
  readonly detail?: string;
  readonly hint?: string;
  readonly request_id?: string;
  /** With the code `quota`: the limit on ids per second that the request exceeded. */
  readonly ids_per_second?: number;
  /** With the code `quota`: the most ids that a lease may have, if the request exceeded that. */
  readonly lease_max?: number;
}

/** The base class of the client's errors. */
export class HighwaterError extends Error {
  override readonly name: string = "HighwaterError";
  /** Whether the request may have been applied. */
  readonly outcome: Outcome = "not_applied";
  /** The node's stable error code, if a node returned the error. */
  readonly code: string | undefined;
  /** The node's response body, if a node returned the error. */
  readonly problem: Problem | undefined;

  constructor(message: string, problem?: Problem) {
    super(message);
    this.code = problem?.code;
    this.problem = problem;
  }
}

/** The cluster rejected the request. Nothing changed. */
export class Refused extends HighwaterError {
  override readonly name = "Refused";
}

/** No node served the request before the deadline. Nothing changed. */
export class Unavailable extends HighwaterError {
  override readonly name = "Unavailable";
}

/** The request may have been applied. Ids that were granted but never received become a gap. */
export class UnknownOutcome extends HighwaterError {
  override readonly name = "UnknownOutcome";
  override readonly outcome = "unknown";
}

/**
 * A node belongs to another cluster, or to one restored with too small an advance. Its ids may be duplicates. After a
 * grant that repeats ids, the client returns no further id of that sequence. Repair the cause, and then restart.
 */
export class Fenced extends HighwaterError {
  override readonly name = "Fenced";
  override readonly outcome = "unknown";
}

/** The advice for every sign that ids may repeat. The fix depends on what happened to the cluster. */
export const FENCED_HINT = "stop taking ids, and follow docs/guide/clients.md#fenced-refills";

/** The sequence handle or the client is closed. */
export class Closed extends HighwaterError {
  override readonly name = "Closed";
}

/** Returns whether a later call may succeed without any action by an operator. */
export function isTransient(error: unknown): boolean {
  return error instanceof Unavailable || error instanceof UnknownOutcome;
}

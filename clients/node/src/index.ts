// The package is compiled once, to CommonJS. ES modules import the same files, so both share every class.

export { Client } from "./client.js";
export { Closed, Fenced, HighwaterError, Refused, Unavailable, UnknownOutcome } from "./errors.js";
export type { Outcome, Problem } from "./errors.js";
export type { CallOptions, ClientOptions, FailedRefill, LeaseOptions, RangeOptions } from "./options.js";
export type { Integer, SequenceSettings } from "./options.js";
export type { Advanced, Grant, IdRange, SequenceState, TimeLayout } from "./results.js";
export type { Sequence } from "./sequence.js";

// The names and types of releases 0.2.0 to 0.14.1. If this file stops compiling, so do programs written against them.
// It is only compiled, never run. Add to it, but do not change or remove a line.

import { Client, Closed, Fenced, HighwaterError, Refused, Unavailable, UnknownOutcome } from "highwater-client";
import type { Advanced, Grant, IdRange, Outcome, Problem, Sequence, SequenceState } from "highwater-client";
import type { ClientOptions, Integer, LeaseOptions, RangeOptions, SequenceSettings } from "highwater-client";
import type { CallOptions, FailedRefill, TimeLayout } from "highwater-client";
import { FakeCluster, type FakeFault } from "highwater-client/testing";

/** Stands in for a value of any type. */
declare function any<T>(): T;

// What a program passes in.

const integer = any<bigint | number | string>() satisfies Integer;
const range = { rangeMin: 1, rangeMax: 2 } satisfies RangeOptions;
const options = { rangeMin: 1, rangeMax: 2, deadlineMs: 50, token: "", tokenFile: "", caFile: "", clusterId: "" } satisfies ClientOptions;
const keyed = { key: "" } satisfies LeaseOptions;
const settings = { start: integer, increment: integer, maxValue: integer, cache: integer, maxLease: integer } satisfies SequenceSettings;
const fault = any<"unreachable" | "answersLost" | "notAnswered">() satisfies FakeFault;
({}) satisfies RangeOptions & ClientOptions & LeaseOptions & SequenceSettings;

// What it calls.

const client = new Client(any<string | readonly string[]>(), options);
[new Client(), new Client("")] satisfies Client[];
[client.sequence(""), client.sequence("", range)] satisfies Sequence[];
[client.lease(""), client.lease("", 2), client.lease("", 2, keyed)] satisfies Promise<Grant>[];
[client.createSequence(""), client.createSequence("", settings)] satisfies Promise<SequenceState>[];
[client.show(""), client.retire("")] satisfies Promise<SequenceState>[];
client.advance("", integer) satisfies Promise<Advanced>;
client.discard("") satisfies IdRange[];
client.close() satisfies Promise<Record<string, IdRange[]>>;

const sequence = any<Sequence>();
sequence satisfies AsyncIterable<bigint> & { name: string };
sequence.nextId() satisfies Promise<bigint>;
sequence.nextNumber() satisfies Promise<number>;
sequence.nextIds(2) satisfies Promise<bigint[]>;
sequence.tryNextId() satisfies bigint | undefined;
[sequence.lease(), sequence.lease(2), sequence.lease(2, keyed)] satisfies Promise<Grant>[];
sequence.discard() satisfies IdRange[];
sequence.close() satisfies Promise<IdRange[]>;

const fake = new FakeCluster();
fake satisfies { clusterId: string; leases: number };
[fake.client(), fake.client(options)] satisfies Client[];
[fake.setFault(), fake.setFault(null), fake.setFault(fault)] satisfies void[];

// What it receives.

any<IdRange>() satisfies Iterable<bigint> & { first: bigint; last: bigint; count: number; increment: bigint };
any<Grant>() satisfies IdRange & { sequence: string; cluster: string; epoch: bigint; term: bigint; index: bigint; cached: boolean };
any<SequenceState>() satisfies { sequence: string; start: bigint; increment: bigint; maxValue: bigint; cache: number; maxLease: number };
any<SequenceState>() satisfies { high: bigint | null; next: bigint | null; remaining: bigint; usedRatio: number; retired: boolean };
any<Advanced>() satisfies { sequence: string; previous: bigint | null; high: bigint | null; changed: boolean };
any<Outcome>() satisfies "not_applied" | "unknown";

const problem = any<Problem>();
problem satisfies { code: string; outcome: string; retryable: boolean };
problem.status satisfies number | undefined;
[problem.detail, problem.hint, problem.request_id] satisfies (string | undefined)[];

for (const ErrorClass of [HighwaterError, Refused, Unavailable, UnknownOutcome, Fenced, Closed]) {
  [new ErrorClass(""), new ErrorClass("", problem)] satisfies HighwaterError[];
}
any<HighwaterError>() satisfies Error & { outcome: Outcome; code: string | undefined; problem: Problem | undefined };

// Methods that it uses as callbacks, and results that it builds as test doubles.

any<string[]>().map(sequence.nextId.bind(sequence)) satisfies Promise<bigint>[];
any<{ signal: number }[]>().map(sequence.nextNumber.bind(sequence)) satisfies Promise<number>[];
[1].map(sequence.nextIds.bind(sequence)) satisfies Promise<bigint[]>[];
[[""].map(client.show.bind(client)), [""].map(client.retire.bind(client))] satisfies Promise<SequenceState>[][];
any<Iterable<bigint> & { first: bigint; last: bigint; count: number; increment: bigint }>() satisfies IdRange;

// Added in release 0.3.0

type Listen = (type: "abort", listener: () => void) => void;
const signal = any<{ aborted: boolean; addEventListener: Listen; removeEventListener: Listen }>();
const call = { signal, deadlineMs: 50 } satisfies CallOptions;
({}) satisfies CallOptions;
({ key: "", signal, deadlineMs: 50 }) satisfies LeaseOptions;
({ time: "" }) satisfies SequenceSettings;
({ onRefillError: any<(error: Error, refill: FailedRefill) => void>() }) satisfies ClientOptions;

[client.createSequence("", settings, call), client.createSequence("", undefined, call)] satisfies Promise<SequenceState>[];
[client.show("", call), client.retire("", call)] satisfies Promise<SequenceState>[];
client.advance("", integer, call) satisfies Promise<Advanced>;
[client.lease("", 2, call), sequence.lease(2, call)] satisfies Promise<Grant>[];
sequence.nextId(call) satisfies Promise<bigint>;
sequence.nextNumber(call) satisfies Promise<number>;
sequence.nextIds(2, call) satisfies Promise<bigint[]>;

any<FailedRefill>() satisfies { sequence: string; buffered: number };
any<TimeLayout>() satisfies { sinceMs: number; shift: number };
any<SequenceState>().time satisfies TimeLayout | undefined;
[any<SequenceState>().aheadMs, problem.ids_per_second, problem.lease_max] satisfies (number | undefined)[];
any<IdRange>().toJSON?.() satisfies Record<string, unknown> | undefined;

// Added in release 0.4.0

({ maxAgeMs: any<number | undefined>() }) satisfies RangeOptions;
({ maxAgeMs: any<number | undefined>() }) satisfies ClientOptions;
client.sequence("", { maxAgeMs: 0 }) satisfies Sequence;

// Added in release 0.7.0

({ reserveMs: any<number | undefined>() }) satisfies RangeOptions;
({ reserveMs: any<number | undefined>() }) satisfies ClientOptions;
client.sequence("", { reserveMs: 0 }) satisfies Sequence;
any<FailedRefill>().bufferedSeconds satisfies number | undefined;
({ sequence: "", buffered: 0 }) satisfies FailedRefill;

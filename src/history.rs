//! The history format and its checker, which verifies that a correct cluster could have produced
//! what the workers observed.
//!
//! A history has one line per request, with the request, its outcome, and the times at which it was
//! sent and completed. The checker decides from these lines alone whether the invariants held, and
//! trusts no node. The demo, `highwater verify` and the chaos runs all use it.
//!
//! Its only I/O is reading the given sources and spilling to temporary files if the history does
//! not fit in memory.
//!
//! ```
//! use highwater::history::{Checker, GapRule, Source, Verdict};
//!
//! let text = br#"{"v":1,"worker":"w1","node":2,"sequence":"photos","count":3,"key":null,"sent_ns":1,"received_ns":2,"outcome":"granted","first":1,"last":3,"increment":1}
//! {"v":1,"worker":"w2","node":1,"sequence":"photos","count":1,"key":null,"sent_ns":3,"received_ns":4,"outcome":"granted","first":3,"last":3,"increment":1}
//! {"v":2,"op":"read","worker":"w2","node":1,"sequence":"photos","sent_ns":5,"received_ns":6,"high":3}
//! "#;
//! let report = Checker::new(GapRule::MustBeExplained)
//!     .source(Source::text("history.ndjson", text))
//!     .check()?;
//!
//! assert_eq!(report.verdict(), Verdict::Violated);
//! assert_eq!((report.overlaps, report.order_violations, report.read_violations), (1, 1, 0));
//! # Ok::<(), highwater::history::CheckError>(())
//! ```

pub use highwater_history::{
    AdvanceOutcome, CheckError, Checker, GapRule, LINE_BYTES_MAX, LeaseOutcome, Line, LineError,
    Mark, Operation, ReadError, Report, Source, Verdict, Violation, ViolationKind, Witness,
    read_history,
};

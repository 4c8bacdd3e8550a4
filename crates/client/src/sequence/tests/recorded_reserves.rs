//! Replays the decisions about a reserve that all libraries must make alike.

use std::fs;
use std::time::{Duration, Instant};

use crate::sequence::reserve::{Need, Reading, Reserve};

const RECORD: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/conformance/reserves.txt"
);

/// Returns the refill as the record writes it. `Stock::need` makes the first decision.
fn plan(reserve: &Reserve, left: u64, lead: u64) -> String {
    let need = if left <= lead {
        Some(Need::Range)
    } else {
        reserve.need(left, lead)
    };
    match need {
        None => "none 0".to_owned(),
        Some(Need::Range) => "range 0".to_owned(),
        Some(Need::Read) => "read 0".to_owned(),
        Some(Need::TopUp(count)) => format!("top_up {count}"),
    }
}

/// Applies an event, and returns the results that the record lists for it.
fn replay(reserve: &mut Reserve, begin: Instant, event: &str, inputs: &[u64]) -> String {
    match (event, inputs) {
        ("check", &[time, used]) => {
            let step = reserve.check(begin + Duration::from_micros(time), used);
            let is_read_due = reserve.is_read_due();
            return format!("{} {}", used + step, u8::from(is_read_due));
        }
        ("plan", &[left, lead]) => return plan(reserve, left, lead),
        ("failed", []) => {
            reserve.record_failure();
            return String::new();
        }
        ("read", &[remaining, 0]) => reserve.record_read(Reading::Counter { remaining }),
        ("read", [_, 1]) => reserve.record_read(Reading::TimeBased),
        ("read_failed", []) => reserve.record_read(Reading::Failed),
        ("topped_up", &[left]) => reserve.record_top_up(left),
        ("rejected", &[left]) => reserve.record_rejection(left),
        _ => panic!("unknown event {event} {inputs:?}"),
    };
    reserve.target().to_string()
}

#[test]
fn decisions_match_the_shared_record() {
    let begin = Instant::now();
    let mut current = None;
    let record = fs::read_to_string(RECORD).unwrap();
    for line in record.lines() {
        let (event, expected) = line.split_once(" = ").unwrap_or((line, ""));
        let (event, inputs) = event.split_once(' ').unwrap_or((event, ""));
        let inputs: Vec<u64> = inputs.split(' ').flat_map(str::parse).collect();
        match event {
            "" | "#" => {}
            "case" => current = Some(Reserve::new(Duration::from_micros(inputs[0]))),
            _ => {
                let results = replay(current.as_mut().unwrap(), begin, event, &inputs);
                assert_eq!(results, expected, "{line}");
            }
        }
    }
    assert!(current.is_some(), "the record has no case");
}

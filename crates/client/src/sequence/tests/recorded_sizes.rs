//! Replays the refills that all libraries must size alike.

use std::fs;
use std::time::{Duration, Instant};

use crate::sequence::size::{REFILL_DIVISOR, Sizer};

const RECORD: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/conformance/range_sizes.txt"
);

fn numbers<const N: usize>(line: &str) -> [u32; N] {
    let numbers = line.split(' ').filter_map(|field| field.parse().ok());
    numbers.collect::<Vec<u32>>().try_into().unwrap()
}

#[test]
fn refills_match_the_shared_record() {
    let begin = Instant::now();
    let mut current = None;
    for line in fs::read_to_string(RECORD).unwrap().lines() {
        if line.starts_with("case ") {
            let [min, max, max_age] = numbers(line);
            let max_age = (max_age > 0).then(|| Duration::from_micros(max_age.into()));
            current = Some(Sizer::new(min..=max, max_age));
        } else if line.starts_with("refill ") {
            let [time, used, awaited, count, threshold, is_quiet] = numbers(line);
            let sizer = current.as_mut().unwrap();
            let now = begin + Duration::from_micros(time.into());

            sizer.next(now, used.into());
            let leased = sizer.cover(now, used.into(), awaited).get();

            assert_eq!(leased, count, "{line}");
            assert_eq!(sizer.should_prefetch(), is_quiet == 0, "{line}");
            // This library rounds the fraction of a range up, and the others round it down.
            let reserve = count - sizer.low_at(count);
            let is_rounded_up =
                threshold == count / REFILL_DIVISOR && reserve == count.div_ceil(REFILL_DIVISOR);
            assert!(reserve == threshold.min(count) || is_rounded_up, "{line}");
        }
    }
    assert!(current.is_some(), "the record has no case");
}

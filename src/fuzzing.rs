//! Fuzz targets for the parsers of untrusted input. Each target accepts arbitrary bytes, and panics
//! if a parser misbehaves, for example if a parsed value does not round-trip.
//!
//! The module exists only in fuzzing and test builds. The fuzz workspace calls the targets, and a
//! unit test replays the checked-in corpus.
#![expect(
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a fuzz target reports a failure by panicking"
)]

use std::fmt::Debug;
use std::str::FromStr;

use highwater_common::sequence::{NAME_LENGTH_MAX, SequenceName};
use highwater_common::wire::{IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey};
use highwater_history::Line;
#[cfg(fuzzing)]
pub use highwater_import::marks::fuzzing::marks;
#[cfg(fuzzing)]
pub use highwater_server::fuzzing::*;

/// Fuzzes the parsers of sequence names and idempotency keys.
pub fn names(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    if let Some(name) = parse_round_trip::<SequenceName>(text) {
        assert!(name.as_str().len() <= NAME_LENGTH_MAX, "{name}");
    }
    if let Some(key) = parse_round_trip::<IdempotencyKey>(text) {
        assert!(key.as_str().len() <= IDEMPOTENCY_KEY_BYTES_MAX);
    }
}

/// Parses `text`. If that succeeds, asserts that the value formats back to the same text.
fn parse_round_trip<T: FromStr + ToString + PartialEq + Debug>(text: &str) -> Option<T> {
    let parsed: T = text.parse().ok()?;
    assert_eq!(parsed.to_string(), text);
    Some(parsed)
}

/// Fuzzes the parser of history lines.
pub fn history_lines(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(line) = Line::parse(text) else {
        return;
    };
    match Line::parse(&line.to_json()) {
        Ok(again) => assert_eq!(again, line),
        Err(error) => panic!("{error}: {}", line.to_json()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    type Target = fn(&[u8]);

    const TARGETS: [(&str, Target); 2] = [("names", names), ("history_lines", history_lines)];

    #[test]
    fn every_target_passes_on_its_corpus() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
        for (name, target) in TARGETS {
            let files = fs::read_dir(corpus.join(name)).unwrap();
            let inputs: Vec<Vec<u8>> = files
                .map(|file| fs::read(file.unwrap().path()).unwrap())
                .collect();

            for bytes in &inputs {
                target(bytes);
            }

            assert!(inputs.len() >= 3, "{name}");
        }
    }

    #[test]
    fn every_target_has_a_fuzz_binary() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let manifest = fs::read_to_string(root.join("fuzz/Cargo.toml")).unwrap();
        for entry in fs::read_dir(root.join("fuzz/corpus")).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            assert!(manifest.contains(&format!("name = \"{name}\"")), "{name}");
            let file = root.join(format!("fuzz/fuzz_targets/{name}.rs"));
            let call = format!("highwater::fuzzing::{name}(bytes)");
            assert!(fs::read_to_string(file).unwrap().contains(&call), "{name}");
        }
    }
}

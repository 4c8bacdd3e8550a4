//! Fuzz targets for the server's parsers of untrusted input. `highwater::fuzzing` re-exports them.
//!
//! cargo-fuzz sets `cfg(fuzzing)`, so no other build makes a private parser public. A target also
//! checks that a decoded value survives another round of encoding and decoding. It corrects
//! checksums first, or no input would get past them.

pub use crate::consensus::peer::fuzzing::{frames, handshakes};
pub use crate::frontend::http::fuzzing::bodies;
pub use crate::frontend::mysql::fuzzing::mysql;
pub use crate::frontend::postgres::fuzzing::postgres;
pub use crate::frontend::redis::fuzzing::redis;
pub use crate::frontend::segment::fuzzing::segment;
pub use crate::security::fuzzing::strangers;
pub use crate::store::fuzzing::{backups, records, snapshots};

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    type Target = fn(&[u8]);

    const TARGETS: [(&str, Target); 11] = [
        ("segment", segment),
        ("records", records),
        ("frames", frames),
        ("mysql", mysql),
        ("postgres", postgres),
        ("redis", redis),
        ("handshakes", handshakes),
        ("strangers", strangers),
        ("snapshots", snapshots),
        ("backups", backups),
        ("bodies", bodies),
    ];

    #[test]
    fn every_target_passes_on_its_corpus() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus");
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
}

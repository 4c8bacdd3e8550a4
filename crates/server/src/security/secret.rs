//! The shared cluster secret, and the proofs with which two nodes show that they have it.
//!
//! The secret is never sent. A proof is a keyed hash of the TLS channel binding and the sender's
//! role, so it cannot be replayed on another connection or reflected on the same one. During a
//! rotation a node has two secrets and proves both. Two nodes authenticate if they have one secret
//! in common.

use std::fmt;

use blake3::{Hash, OUT_LEN};
use highwater_common::trust::{BOM, without_bom};

/// The minimum length of a secret. An attacker who has seen a proof could brute-force a shorter
/// one.
pub(super) const SECRET_BYTES_MIN: usize = 32;
/// The maximum number of secrets in use at the same time.
/// Test: `secret_file_needs_one_or_two_long_lines`.
pub(super) const SECRETS_MAX: usize = 2;
/// The length of a proof, regardless of the number of secrets.
pub(super) const PROOF_BYTES: usize = OUT_LEN * SECRETS_MAX;

/// The key derivation context, which makes the keys useless for any other purpose.
const CONTEXT: &str = "highwater 2026 cluster secret between peers";

/// The keys derived from a node's secrets.
#[derive(Clone)]
pub(super) struct Secrets {
    /// The keys that this node proves. A byte order mark is part of the secret here, as it is in
    /// the proofs of release 0.10.
    keys: Vec<[u8; OUT_LEN]>,
    /// The keys that this node accepts: each secret with and without a byte order mark.
    accepted: Vec<[u8; OUT_LEN]>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} secrets", self.keys.len())
    }
}

/// The side of a connection that produces a proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The side that opened the connection.
    Dialer,
    /// The side that accepted it.
    Listener,
}

impl Side {
    const fn byte(self) -> u8 {
        match self {
            Self::Dialer => 1,
            Self::Listener => 2,
        }
    }
}

impl Secrets {
    /// Parses one secret per line. Returns `None` if there is none, there are too many, or one is
    /// too short.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let lines: Vec<&[u8]> = lines.filter(|line| !without_bom(line).is_empty()).collect();
        let are_long_enough = lines.iter().all(|line| line.len() >= SECRET_BYTES_MIN);
        if !are_long_enough || !(1..=SECRETS_MAX).contains(&lines.len()) {
            return None;
        }
        let keys = lines.iter().map(|line| blake3::derive_key(CONTEXT, line));
        let accepted = lines.iter().flat_map(|line| {
            let bare = without_bom(line);
            [bare, &[BOM, bare].concat()].map(|secret| blake3::derive_key(CONTEXT, secret))
        });
        Some(Self {
            keys: keys.collect(),
            accepted: accepted.collect(),
        })
    }

    /// Returns the proof that `side` sends on the connection with this channel binding.
    pub(super) fn proof(&self, side: Side, channel_binding: &[u8]) -> [u8; PROOF_BYTES] {
        // Fill unused slots with random bytes, to hide the number of secrets.
        let mut proof: [u8; PROOF_BYTES] = rand::random();
        for (slot, key) in proof.chunks_exact_mut(OUT_LEN).zip(&self.keys) {
            slot.copy_from_slice(keyed_hash(key, side, channel_binding).as_bytes());
        }
        proof
    }

    /// Returns whether the proof from `side` matches any of these secrets.
    pub(super) fn verify(
        &self,
        side: Side,
        channel_binding: &[u8],
        proof: &[u8; PROOF_BYTES],
    ) -> bool {
        let mut found = false;
        for key in &self.accepted {
            let expected = keyed_hash(key, side, channel_binding);
            for slot in proof.chunks_exact(OUT_LEN) {
                // `Hash` compares in constant time, and the loops never exit early.
                found |= expected == *slot;
            }
        }
        found
    }
}

fn keyed_hash(key: &[u8; OUT_LEN], side: Side, channel_binding: &[u8]) -> Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(&[side.byte()]).update(channel_binding);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ONE: &str = "the first secret of thirty-two characters";
    const TWO: &str = "the second secret of thirty-two characters";

    fn secrets(lines: &[&str]) -> Secrets {
        Secrets::parse(lines.join("\n").as_bytes()).unwrap()
    }

    #[test]
    fn proof_verifies_with_one_secret_in_common() {
        for (local, remote, expected) in [
            (&[ONE][..], &[ONE][..], true),
            (&[ONE], &[ONE, TWO], true),
            (&[TWO], &[ONE, TWO], true),
            (&[ONE, TWO], &[TWO, ONE], true),
            (&[ONE], &[TWO], false),
        ] {
            let local = secrets(local);
            let remote = secrets(remote);
            for side in [Side::Dialer, Side::Listener] {
                let proof = local.proof(side, b"session");
                assert_eq!(remote.verify(side, b"session", &proof), expected);
            }
        }
    }

    #[test]
    fn bom_and_line_endings_do_not_affect_authentication() {
        let clean = secrets(&[ONE]);
        for text in [
            format!("\u{feff}{ONE}"),
            format!("\u{feff}{ONE}\r\n{TWO}\r\n\r\n"),
            format!("\u{feff}\r\n{ONE}\r\n"),
        ] {
            let saved = secrets(&[&text]);
            for (from, to) in [(&clean, &saved), (&saved, &clean), (&saved, &saved)] {
                let proof = from.proof(Side::Dialer, b"session");
                assert!(to.verify(Side::Dialer, b"session", &proof), "{text:?}");
            }
        }
        // Release 0.10 derives this key from a file with a byte order mark.
        let marked = format!("\u{feff}{ONE}");
        let released = blake3::derive_key(CONTEXT, marked.as_bytes());
        assert_eq!(secrets(&[&marked]).keys, [released]);
    }

    #[test]
    fn proof_is_bound_to_side_and_connection() {
        let secrets = secrets(&[ONE]);

        let proof = secrets.proof(Side::Dialer, b"session");

        assert!(secrets.verify(Side::Dialer, b"session", &proof));
        assert!(!secrets.verify(Side::Listener, b"session", &proof));
        assert!(!secrets.verify(Side::Dialer, b"another", &proof));
    }

    #[test]
    fn secret_file_needs_one_or_two_long_lines() {
        let long = "x".repeat(SECRET_BYTES_MIN);
        let short = "x".repeat(SECRET_BYTES_MIN - 1);
        for (text, fits) in [
            (long.clone(), true),
            (format!("\n  {long}  \r\n\n{ONE}\n"), true),
            (String::new(), false),
            (" \n \n".to_owned(), false),
            (short.clone(), false),
            (format!("{long}\n{short}"), false),
            (format!("{long}\n{ONE}\n{TWO}"), false),
        ] {
            assert_eq!(Secrets::parse(text.as_bytes()).is_some(), fits, "{text:?}");
        }
        assert_eq!(format!("{:?}", secrets(&[ONE])), "1 secrets");
    }

    proptest! {
        #[test]
        fn forged_or_corrupted_proof_is_rejected(forged in any::<[u8; PROOF_BYTES]>(), at in 0..PROOF_BYTES, bit in 0..8_u32) {
            let secrets = secrets(&[ONE, TWO]);
            prop_assert!(!secrets.verify(Side::Dialer, b"session", &forged));

            // Corrupting one of the two hashes leaves the other valid.
            let mut corrupted = secrets.proof(Side::Dialer, b"session");
            corrupted[at] ^= 1 << bit;
            prop_assert!(secrets.verify(Side::Dialer, b"session", &corrupted));
            corrupted[(at + OUT_LEN) % PROOF_BYTES] ^= 1;
            prop_assert!(!secrets.verify(Side::Dialer, b"session", &corrupted));
        }
    }
}

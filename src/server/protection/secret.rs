//! The secret that all nodes of a cluster have, and how two of them show each other that they do.
//!
//! It is never sent. What is sent is a keyed hash of the very connection, which is another each time and another for each end:
//! so it is of no use to whoever sees it, on this connection or on any other. While one secret takes the other's place, nodes
//! have both and each shows both; it is enough that two nodes have one in common.

use std::fmt;

use blake3::{Hash, OUT_LEN};

/// The shortest secret. Shorter ones could be tried out by whoever was shown a hash.
pub(super) const SECRET_BYTES_MIN: usize = 32;
/// The most secrets at once.
pub(super) const SECRETS_MAX: usize = 2;
/// How long a proof is, however many secrets there are.
pub(super) const PROOF_BYTES: usize = OUT_LEN * SECRETS_MAX;

/// What makes keys of secrets, and them of no use to anything else.
const CONTEXT: &str = "highwater 2026 cluster secret between peers";

/// The secrets of a node.
#[derive(Clone)]
pub(super) struct Secrets {
    keys: Vec<[u8; OUT_LEN]>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} secrets", self.keys.len())
    }
}

/// Who shows that it has the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The one that connected.
    Dialer,
    /// The other.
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
    /// Those in a file, one a line; nothing where that is none, or not what it should be.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let lines: Vec<&[u8]> = lines.filter(|line| !line.is_empty()).collect();
        let are_long_enough = lines.iter().all(|line| SECRET_BYTES_MIN <= line.len());
        if !are_long_enough || !(1..=SECRETS_MAX).contains(&lines.len()) {
            return None;
        }
        let keys = lines.iter().map(|line| blake3::derive_key(CONTEXT, line));
        Some(Self {
            keys: keys.collect(),
        })
    }

    /// What this end shows on the connection with these bytes of its own.
    pub(super) fn proof(&self, side: Side, channel_binding: &[u8]) -> [u8; PROOF_BYTES] {
        // How many secrets there are is nobody's business.
        let mut proof: [u8; PROOF_BYTES] = rand::random();
        for (slot, key) in proof.chunks_exact_mut(OUT_LEN).zip(&self.keys) {
            slot.copy_from_slice(keyed_hash(key, side, channel_binding).as_bytes());
        }
        proof
    }

    /// Whether the other end has one of these secrets.
    pub(super) fn verify(
        &self,
        side: Side,
        channel_binding: &[u8],
        proof: &[u8; PROOF_BYTES],
    ) -> bool {
        let mut found = false;
        for key in &self.keys {
            let expected = keyed_hash(key, side, channel_binding);
            for slot in proof.chunks_exact(OUT_LEN) {
                // A hash compares itself in constant time, and all are compared.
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
            let (local, remote) = (secrets(local), secrets(remote));
            for side in [Side::Dialer, Side::Listener] {
                let proof = local.proof(side, b"session");
                assert_eq!(remote.verify(side, b"session", &proof), expected);
            }
        }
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

            // One of the two stays whole.
            let mut corrupted = secrets.proof(Side::Dialer, b"session");
            corrupted[at] ^= 1 << bit;
            prop_assert!(secrets.verify(Side::Dialer, b"session", &corrupted));
            corrupted[(at + OUT_LEN) % PROOF_BYTES] ^= 1;
            prop_assert!(!secrets.verify(Side::Dialer, b"session", &corrupted));
        }
    }
}

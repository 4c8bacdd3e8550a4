//! Idempotency keys, which identify the retries of one request.
//!
//! A key is hashed together with its token and request into a `RequestKey`. That hash is stored in
//! the log and in snapshots, so its input format must not change.

use highwater_common::sequence::SequenceName;
use highwater_common::wire::IdempotencyKey;

use super::Caller;
use crate::table::{GrantParts, RequestKey};

/// An idempotency key as the client sent it, scoped to the client's token.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyText<'a> {
    key: &'a str,
    /// The name of the client's token. Empty if the node requires no tokens.
    token_name: &'a str,
}

impl<'a> KeyText<'a> {
    pub(super) fn new(key: &'a IdempotencyKey, caller: &'a Caller) -> Self {
        Self {
            key: key.as_str(),
            token_name: caller.name().unwrap_or_default(),
        }
    }

    /// Returns the stored form of the key for a single lease.
    pub(super) fn of_lease(&self, parts: &GrantParts) -> RequestKey {
        self.of_grants(b'L', parts)
    }

    /// Returns the stored form of the key for a multi-sequence lease.
    pub(super) fn of_leases(&self, parts: &GrantParts) -> RequestKey {
        self.of_grants(b'M', parts)
    }

    /// Returns the stored form of the key for an advance.
    pub(super) fn of_advance(&self, sequence: &SequenceName, to: u64) -> RequestKey {
        self.hash_request(b'A', [sequence], &to.to_le_bytes())
    }

    fn of_grants(&self, operation: u8, parts: &GrantParts) -> RequestKey {
        let counts = parts.iter().flat_map(|part| part.count.get().to_le_bytes());
        let names = parts.iter().map(|part| &part.sequence);
        self.hash_request(operation, names, &counts.collect::<Vec<_>>())
    }

    /// Hashes the key and the request. The same text with another token, operation or sequence name
    /// is a different key. Reusing a key with other `numbers` changes only the request hash, so the
    /// state machine rejects it.
    fn hash_request<'n>(
        &self,
        operation: u8,
        names: impl IntoIterator<Item = &'n SequenceName>,
        numbers: &[u8],
    ) -> RequestKey {
        let mut hasher = blake3::Hasher::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        add(self.token_name.as_bytes());
        add(&[operation]);
        add(self.key.as_bytes());
        for name in names {
            add(name.as_str().as_bytes());
        }
        let id = hash_128(&hasher);
        hasher.update(numbers);
        RequestKey {
            id,
            request: hash_128(&hasher),
        }
    }
}

/// Whether a response comes from executing the request or from a stored reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Execution {
    /// This attempt executed the request.
    Fresh,
    /// An earlier attempt with the same key executed the request.
    Replayed,
}

/// Returns the BLAKE3 hash, truncated to 128 bits.
fn hash_128(hasher: &blake3::Hasher) -> u128 {
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;

    use super::*;
    use crate::table::GrantPart;

    fn key(text: &str) -> KeyText<'_> {
        key_of("", text)
    }

    fn key_of<'a>(token_name: &'a str, key: &'a str) -> KeyText<'a> {
        KeyText { key, token_name }
    }

    fn parts(leases: &[(&str, u32)]) -> GrantParts {
        let part = |(name, count): &(&str, u32)| GrantPart {
            sequence: name.parse().unwrap(),
            count: RangeCount::constant(*count),
        };
        let parts: Vec<GrantPart> = leases.iter().map(part).collect();
        parts.try_into().unwrap()
    }

    #[test]
    fn key_id_depends_on_token_text_operation_and_names() {
        let one = parts(&[("p", 1)]);
        let ids = [
            key("k").of_lease(&one).id,
            key("l").of_lease(&one).id,
            key("k").of_leases(&one).id,
            key("k").of_lease(&parts(&[("q", 1)])).id,
            key("k").of_leases(&parts(&[("p", 1), ("p", 1)])).id,
            key("k").of_advance(&"p".parse().unwrap(), 1).id,
            key_of("w", "k").of_lease(&one).id,
            key_of("v", "k").of_lease(&one).id,
            // Adjacent fields must not run together in the hash input.
            key_of("k", "k").of_lease(&one).id,
            key("kp").of_lease(&parts(&[("p", 1)])).id,
            key("k").of_lease(&parts(&[("pp", 1)])).id,
        ];

        let different: std::collections::BTreeSet<u128> = ids.into();
        assert_eq!(different.len(), ids.len());
    }

    #[test]
    fn numbers_change_the_request_hash_but_not_the_key_id() {
        let of = |leases: &[(&str, u32)]| key("k").of_leases(&parts(leases));
        let there = of(&[("p", 1), ("q", 2)]);
        let back = of(&[("p", 2), ("q", 1)]);
        assert_eq!(there.id, back.id);
        assert_ne!(there.request, back.request);
        assert_eq!(there, of(&[("p", 1), ("q", 2)]));

        let to = |to| key("k").of_advance(&"p".parse().unwrap(), to);
        assert_eq!(to(1).id, to(2).id);
        assert_ne!(to(1).request, to(2).request);
    }
}

//! The errors for a counter whose name could repeat its ids.
//!
//! They suggest no command. The fix depends on whether the names are one counter, which only the
//! operator knows, and neither an advance nor a creation can be undone.

use highwater_common::sequence::SequenceName;

/// The reason why a counter's sequence could repeat the counter's ids.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NameConflict {
    #[error("sequences {name} and {other} both exist, and this counter may have used either")]
    BothActive {
        name: SequenceName,
        other: SequenceName,
    },
    #[error("this counter may have used {other}{}, which is ahead of {name}", up_to(*mark))]
    Behind {
        name: SequenceName,
        other: SequenceName,
        /// `None` if the caller may not read the other sequence.
        mark: Option<u64>,
    },
    #[error("the row {name} has no active sequence, and may have used {other}{}", up_to(*mark))]
    RowWithoutSequence {
        name: SequenceName,
        other: SequenceName,
        /// `None` if the other sequence is unused, or the caller may not read it.
        mark: Option<u64>,
    },
    #[error("sequence {name} was not created, because {database} may treat it as {other}")]
    Lookalike {
        name: SequenceName,
        other: SequenceName,
        database: &'static str,
    },
    #[error("this counter's sequence changed during the request")]
    Changed,
}

impl NameConflict {
    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Self::BothActive { .. } | Self::Behind { .. } => {
                "merge the sequences if they are one counter, and otherwise separate them \
                 (MySQL rows then need --mysql-exact-rows); first read \
                 docs/guide/protocols.md#name-conflicts"
            }
            // The row would restart if the operator only added `--mysql-exact-rows`.
            Self::RowWithoutSequence { .. } => {
                "import the row with that sequence's mark, or with its value in MySQL if that is \
                 higher; if other clients use that sequence as the same counter, merge the two \
                 names instead; tokens need a scope for the row's name; first read \
                 docs/reference/mysql.md#separate-the-rows"
            }
            Self::Lookalike { .. } => {
                "merge the names if they are one counter; only for two counters, use highwater \
                 sequence create with all settings; first read \
                 docs/guide/protocols.md#similar-names"
            }
            Self::Changed => "retry the request",
        }
    }
}

fn up_to(mark: Option<u64>) -> String {
    mark.map(|mark| format!(" up to {mark}"))
        .unwrap_or_default()
}

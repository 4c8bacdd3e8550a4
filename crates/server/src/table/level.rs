//! Feature levels, which determine the commands that a cluster's log may contain.
//!
//! A node cannot apply a command that it does not support, and skipping the command would make its
//! state diverge (determinism, I8). A newer command is therefore proposed only after the log has
//! raised the level. Every version understands [`Command::RaiseLevel`], and a node exits if it does
//! not support the level that the command names.

use std::fmt;

use highwater_common::sequence::Scope;
use serde::{Deserialize, Serialize};

use super::{Command, TokenChange};

/// A version number that increases by one whenever the log may contain something new.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// Every command up to [`Command::Admit`], and [`Command::RaiseLevel`].
    pub(crate) const FIRST: Self = Self(1);
    /// Adds [`Command::Import`].
    pub(crate) const IMPORTS: Self = Self(2);
    /// Adds [`Command::Reserve`], [`Command::GrantFromWindows`] and cached sequences. Released
    /// together with imports.
    pub(crate) const CACHES: Self = Self::IMPORTS;
    /// Adds [`Command::Token`] and leases that carry a token. Released together with imports.
    pub(crate) const TOKENS: Self = Self::IMPORTS;
    /// Adds rules for new names: the advance of a restore, and per-token limits. Snapshots have
    /// version 6.
    pub(crate) const NEW_NAMES: Self = Self(3);
    /// Adds [`Command::Widen`].
    pub(crate) const WIDENING: Self = Self(4);
    /// Adds tokens with the `backup` scope. Released together with widening.
    pub(crate) const BACKUP_SCOPE: Self = Self::WIDENING;
    /// Adds [`Command::Purge`], after which snapshots have version 7. Released together with
    /// widening.
    pub(crate) const PURGES: Self = Self::WIDENING;
    /// Adds [`Command::CreateWithToken`].
    pub(crate) const TOKEN_CREATES: Self = Self(5);
    /// Adds time-based sequences: their commands, their layout in a stored `Sequence`, and the peer
    /// call for the clock. Released together with `TOKEN_CREATES`.
    pub(crate) const TIME: Self = Self::TOKEN_CREATES;
    /// The highest level that this binary supports.
    pub(crate) const LATEST: Self = Self::TOKEN_CREATES;

    /// Returns the level with this number, or `None` for 0.
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        Some(Self(number)).filter(|level| *level >= Self::FIRST)
    }

    /// Returns the level with this number if this binary supports it.
    pub fn supported(number: u32) -> Option<Self> {
        Self::from_number(number).filter(|level| *level <= Self::LATEST)
    }

    pub(crate) const fn get(self) -> u32 {
        self.0
    }

    /// Checks that a node that supports levels up to `self` can take part in a cluster at level
    /// `found`.
    pub(crate) fn check(self, found: Self) -> Result<(), UnsupportedLevel> {
        if found <= self {
            return Ok(());
        }
        Err(UnsupportedLevel { found, known: self })
    }
}

impl Command {
    /// Returns the lowest feature level at which the log may contain this command.
    ///
    /// A new command needs a new level, unless the latest level has not been released yet.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Reserve { .. } | Self::GrantFromWindows { .. } => FeatureLevel::CACHES,
            Self::Create { settings, .. } if settings.cache() > 0 => FeatureLevel::CACHES,
            Self::Alter { changes, .. } if Some(0) < changes.cache => FeatureLevel::CACHES,
            Self::Import { parts } if parts.iter().any(|part| part.settings.cache() > 0) => {
                FeatureLevel::CACHES
            }
            Self::GrantAll { create, .. } | Self::GrantAllKeyed { create, .. }
                if create.is_some_and(|settings| settings.cache() > 0) =>
            {
                FeatureLevel::CACHES
            }
            Self::Grant { .. }
            | Self::Create { .. }
            | Self::Advance { .. }
            | Self::Alter { .. }
            | Self::Retire { .. }
            | Self::GrantAll { .. }
            | Self::GrantAllKeyed { .. }
            | Self::AdvanceKeyed { .. }
            | Self::OpenSession { .. }
            | Self::Admit { .. }
            | Self::RaiseLevel { .. } => FeatureLevel::FIRST,
            Self::Import { .. } => FeatureLevel::IMPORTS,
            Self::Token(TokenChange::Create { scopes, .. })
                if scopes.iter().any(|scope| *scope == Scope::Backup) =>
            {
                FeatureLevel::BACKUP_SCOPE
            }
            Self::Token(_) | Self::GrantWithToken { .. } | Self::GrantAllWithToken { .. } => {
                FeatureLevel::TOKENS
            }
            Self::FinishRestore | Self::LimitNames { .. } => FeatureLevel::NEW_NAMES,
            Self::Widen { .. } => FeatureLevel::WIDENING,
            Self::Purge { .. } => FeatureLevel::PURGES,
            Self::CreateWithToken { .. } => FeatureLevel::TOKEN_CREATES,
            Self::Clock { .. } | Self::CreateTimeBased { .. } | Self::MakeTimeBased { .. } => {
                FeatureLevel::TIME
            }
        }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error for a cluster whose feature level is higher than this node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at feature level {found}, but this node supports only levels up to {known}: \
     run the same version as the other nodes, without --feature-level-max"
)]
pub struct UnsupportedLevel {
    /// The cluster's level.
    pub(crate) found: FeatureLevel,
    /// The highest level that the node supports, or is configured to support.
    pub(crate) known: FeatureLevel,
}

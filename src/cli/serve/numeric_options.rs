//! The numeric options of `serve`, merged from flags, environment variables and the config file.

use highwater_server::config::{
    Config, ConfigError, FreeSpaceThreshold, QuotaRule, SnapshotInterval, Threads, Timing,
};
use highwater_server::table::FeatureLevel;

use super::{Args, ConfigFile};

/// The numeric options and quota rules, before validation.
pub(super) struct NumericOptions {
    heartbeat_ms: Option<u64>,
    disk_free_mib_min: Option<u64>,
    snapshot_entries: Option<u64>,
    feature_level_max: Option<u32>,
    threads: Option<usize>,
    quotas: Vec<QuotaRule>,
}

impl NumericOptions {
    pub(super) fn merge(args: &Args, file: &ConfigFile) -> Self {
        Self {
            heartbeat_ms: args.heartbeat_ms.or(file.heartbeat_ms),
            disk_free_mib_min: args.disk_free_mib_min.or(file.disk_free_mib_min),
            snapshot_entries: args.snapshot_entries.or(file.snapshot_entries),
            feature_level_max: args.feature_level_max.or(file.feature_level_max),
            threads: args.threads.or(file.threads),
            quotas: match &args.quota[..] {
                [] => file.quota.clone().unwrap_or_default(),
                rules => rules.to_vec(),
            },
        }
    }

    /// Validates each option and stores it in `config`.
    pub(super) fn apply(self, config: &mut Config) -> Result<(), ConfigError> {
        if let Some(heartbeat) = self.heartbeat_ms {
            config.timing = Timing::from_heartbeat_ms(heartbeat)?;
        }
        if let Some(mib) = self.disk_free_mib_min {
            config.disk_free_min = FreeSpaceThreshold::from_mib(mib)?;
        }
        if let Some(threads) = self.threads {
            config.threads = Threads::from_count(threads)?;
        }
        if let Some(entries) = self.snapshot_entries {
            config.snapshot_interval = SnapshotInterval::from_entries(entries)?;
        }
        if let Some(level) = self.feature_level_max {
            let known = FeatureLevel::supported(level);
            config.level_max = known.ok_or(ConfigError::FeatureLevel { level })?;
        }
        config.set_quotas(self.quotas)
    }
}

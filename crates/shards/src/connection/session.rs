//! The options that apply to every host of an address, except those for TLS.

use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::ChannelBinding;

use super::options::Options;
use super::{AddressError, Environment};

/// The default time for connecting to one server, including TLS and authentication. After it, the
/// next server is tried. Test: `silent_hosts_time_out_in_turn`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

// These detect a lost server in 1 minute. The system's defaults take over 2 hours.
const KEEPALIVE_IDLE_SECONDS: u32 = 30;
const KEEPALIVE_INTERVAL_SECONDS: u32 = 10;
const KEEPALIVE_COUNT: u32 = 3;

const CHANNEL_BINDINGS: &[(&str, ChannelBinding)] = &[
    ("disable", ChannelBinding::Disable),
    ("prefer", ChannelBinding::Prefer),
    ("require", ChannelBinding::Require),
];

const TARGETS: &[(&str, &[Target])] = &[
    ("any", &[Target::Any]),
    ("read-write", &[Target::ReadWrite]),
    ("read-only", &[Target::ReadOnly]),
    ("primary", &[Target::Primary]),
    ("standby", &[Target::Standby]),
    ("prefer-standby", &[Target::Standby, Target::Any]),
];

/// A kind of server that `target_session_attrs` accepts.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
}

#[derive(Clone)]
pub(super) struct Session {
    pub(super) user: String,
    pub(super) database: String,
    pub(super) timeout: Duration,
    /// The acceptable kinds of server, in order of preference.
    pub(super) targets: &'static [Target],
    /// The driver's configuration, without a host or password.
    pub(super) config: Config,
}

impl Session {
    pub(super) fn new(options: &Options, environment: &Environment) -> Result<Self, AddressError> {
        let user = options
            .get("user")
            .map(str::to_owned)
            .or_else(environment.user)
            .ok_or(AddressError::NoUser)?;
        let database = options.get("dbname").unwrap_or(&user).to_owned();
        let application = options
            .get("application_name")
            .or(options.get("fallback_application_name"));

        let mut config = Config::new();
        config.user(&user).dbname(&database);
        config.application_name(application.unwrap_or("highwater"));
        if let Some(settings) = options.get("options") {
            config.options(settings);
        }
        if let Some(binding) = options.choice("channel_binding", CHANNEL_BINDINGS)? {
            config.channel_binding(binding);
        }
        configure_tcp(&mut config, options)?;

        let timeout = match options.number("connect_timeout")? {
            None => CONNECT_TIMEOUT,
            Some(0) => Duration::MAX,
            Some(seconds) => Duration::from_secs(seconds.into()),
        };
        let targets = options
            .choice("target_session_attrs", TARGETS)?
            .unwrap_or(&[Target::Any]);
        Ok(Self {
            user,
            database,
            timeout,
            targets,
            config,
        })
    }
}

fn configure_tcp(config: &mut Config, options: &Options) -> Result<(), AddressError> {
    let positive = |key| Ok(options.number(key)?.filter(|number| *number > 0));
    let idle = positive("keepalives_idle")?.unwrap_or(KEEPALIVE_IDLE_SECONDS);
    let interval = positive("keepalives_interval")?.unwrap_or(KEEPALIVE_INTERVAL_SECONDS);
    config
        .keepalives(options.number("keepalives")? != Some(0))
        .keepalives_idle(Duration::from_secs(idle.into()))
        .keepalives_interval(Duration::from_secs(interval.into()))
        .keepalives_retries(positive("keepalives_count")?.unwrap_or(KEEPALIVE_COUNT));
    if let Some(milliseconds) = positive("tcp_user_timeout")? {
        config.tcp_user_timeout(Duration::from_millis(milliseconds.into()));
    }
    Ok(())
}

//! The options of the listeners that speak the protocols of other systems.

use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use highwater_common::sequence::SequenceName;
use highwater_server::config::{Protocol, ProtocolConfig};
use highwater_server::types::Address;

const PROTOCOLS: &str = "  Protocol";

#[derive(Debug, clap::Args)]
pub(super) struct ProtocolOptions {
    /// Serve the Redis protocol (INCR, INCRBY) at this address, as host:port
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_REDIS_LISTEN", help_heading = PROTOCOLS)]
    redis_listen: Option<Address>,
    /// Serve Redis Sentinel at this address, so that Redis clients fail over between nodes;
    /// requires --redis-listen
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_SENTINEL_LISTEN", help_heading = PROTOCOLS)]
    sentinel_listen: Option<Address>,
    /// Address that Sentinel gives to Redis clients, if it differs from --redis-listen
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_REDIS_ADVERTISE", help_heading = PROTOCOLS)]
    redis_advertise: Option<Address>,
    /// Serve the MySQL protocol (ticket tables and sequences) at this address
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_MYSQL_LISTEN", help_heading = PROTOCOLS)]
    mysql_listen: Option<Address>,
    /// Tables whose counter rows ignore sequences named after the table or the key; import every
    /// row first
    #[arg(long, value_name = "TABLE,…", env = "HIGHWATER_MYSQL_EXACT_ROWS", help_heading = PROTOCOLS,
        value_delimiter = ',', value_parser = parse_table)]
    mysql_exact_rows: Vec<String>,
    /// Serve the PostgreSQL protocol (nextval) at this address
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_POSTGRES_LISTEN", help_heading = PROTOCOLS)]
    postgres_listen: Option<Address>,
    /// Serve the routes of Leaf at this address
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_LEAF_LISTEN", help_heading = PROTOCOLS)]
    leaf_listen: Option<Address>,
    /// Lease for all Leaf clients with the token in this file, because they send none
    #[arg(long, value_name = "FILE", env = "HIGHWATER_LEAF_TOKEN_FILE", help_heading = PROTOCOLS)]
    leaf_token_file: Option<PathBuf>,
    /// Serve Leaf's snowflake route from this time-based sequence, whatever the key
    #[arg(long, value_name = "NAME", env = "HIGHWATER_LEAF_SNOWFLAKE_SEQUENCE", help_heading = PROTOCOLS)]
    leaf_snowflake_sequence: Option<SequenceName>,
    /// Serve the routes of TinyId at this address
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_TINYID_LISTEN", help_heading = PROTOCOLS)]
    tinyid_listen: Option<Address>,
    /// Ids per TinyId segment, 1 to 1000000
    #[arg(long, value_name = "N", env = "HIGHWATER_TINYID_SEGMENT_SIZE", help_heading = PROTOCOLS,
        default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    tinyid_segment_size: u32,
    /// Serve Leaf and TinyId without TLS, even on a non-loopback address
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_SEGMENT_PLAIN_HTTP", help_heading = PROTOCOLS,
        value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true,
        action = clap::ArgAction::Set, default_value = "false", default_missing_value = "true")]
    segment_plain_http: bool,
}

impl ProtocolOptions {
    /// Applies the options on top of the addresses from the cluster file.
    pub(super) fn apply(self, config: &mut ProtocolConfig) {
        let given = [
            (Protocol::Redis, self.redis_listen),
            (Protocol::Sentinel, self.sentinel_listen),
            (Protocol::Mysql, self.mysql_listen),
            (Protocol::Postgres, self.postgres_listen),
            (Protocol::Leaf, self.leaf_listen),
            (Protocol::Tinyid, self.tinyid_listen),
        ];
        let given = given.into_iter();
        config
            .listen
            .extend(given.filter_map(|(protocol, address)| Some((protocol, address?))));
        config.redis_advertise = self.redis_advertise.or(config.redis_advertise.take());
        config.leaf_token_file = self.leaf_token_file;
        config.leaf_snowflake_sequence = self.leaf_snowflake_sequence;
        config.tinyid_segment_size = self.tinyid_segment_size;
        config.mysql_exact_rows = self.mysql_exact_rows;
        config.segment_plain_http = self.segment_plain_http;
    }
}

/// Rejects a value that would match no statement, and so would silently have no effect.
fn parse_table(text: &str) -> Result<String, &'static str> {
    let is_plain = !text.contains(['.', ':', '*', '`', ' ']);
    is_plain
        .then(|| text.to_owned())
        .ok_or("give only the table's name, without a database, quotes or a pattern")
}

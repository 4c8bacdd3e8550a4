//! The options of libpq, their environment variables, and which of them are supported.

use std::collections::BTreeMap;

use super::{AddressError, Environment};

/// The supported options, each with its variable.
const SUPPORTED: &[(&str, Option<&str>)] = &[
    ("application_name", Some("PGAPPNAME")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("dbname", Some("PGDATABASE")),
    ("fallback_application_name", None),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("keepalives", None),
    ("keepalives_count", None),
    ("keepalives_idle", None),
    ("keepalives_interval", None),
    ("options", Some("PGOPTIONS")),
    ("passfile", Some("PGPASSFILE")),
    ("password", Some("PGPASSWORD")),
    ("port", Some("PGPORT")),
    ("service", Some("PGSERVICE")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslsni", Some("PGSSLSNI")),
    ("target_session_attrs", Some("PGTARGETSESSIONATTRS")),
    ("tcp_user_timeout", None),
    ("user", Some("PGUSER")),
];

/// The options that have no effect. A session uses UTF-8, no compression and no GSSAPI, and tries
/// the hosts in order.
const IGNORED: &[&str] = &[
    "client_encoding",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "sslcompression",
];

/// The unsupported options, each with its variable and the values that demand nothing.
const UNSUPPORTED: &[(&str, Option<&str>, &[&str])] = &[
    ("gssencmode", Some("PGGSSENCMODE"), &["disable", "prefer"]),
    (
        "min_protocol_version",
        Some("PGMINPROTOCOLVERSION"),
        &["3.0"],
    ),
    ("replication", None, &["0", "false", "no", "off"]),
    ("require_auth", Some("PGREQUIREAUTH"), &[]),
    ("requirepeer", Some("PGREQUIREPEER"), &[]),
    ("requiressl", Some("PGREQUIRESSL"), &["0"]),
    (
        "ssl_max_protocol_version",
        Some("PGSSLMAXPROTOCOLVERSION"),
        &["TLSv1.3"],
    ),
    ("sslcertmode", Some("PGSSLCERTMODE"), &["allow"]),
    ("sslcrl", Some("PGSSLCRL"), &[]),
    ("sslcrldir", Some("PGSSLCRLDIR"), &[]),
    ("sslpassword", None, &[]),
];

fn known_options() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    let ignored = IGNORED.iter().map(|&key| (key, None));
    let unsupported = UNSUPPORTED
        .iter()
        .map(|&(key, variable, _)| (key, variable));
    SUPPORTED.iter().copied().chain(ignored).chain(unsupported)
}

/// The options of one address, as text.
#[derive(Default)]
pub(super) struct Options(BTreeMap<&'static str, Value>);

struct Value {
    text: String,
    /// The name that the user wrote: that of the option or of its variable.
    name: &'static str,
}

impl Options {
    /// Sets an option, and replaces an earlier value.
    pub(super) fn set(&mut self, key: &str, text: &str) -> Result<(), AddressError> {
        let Some((key, _)) = known_options().find(|(known, _)| *known == key) else {
            return Err(AddressError::UnknownOption(key.to_owned()));
        };
        self.insert(key, key, text)
    }

    /// Sets an option, unless it has a value.
    pub(super) fn set_default(&mut self, key: &str, text: &str) -> Result<(), AddressError> {
        if self.0.contains_key(key) {
            return Ok(());
        }
        self.set(key, text)
    }

    /// Sets the remaining options from their variables.
    pub(super) fn apply_variables(
        &mut self,
        environment: &Environment,
    ) -> Result<(), AddressError> {
        for (key, variable) in known_options() {
            if !self.0.contains_key(key)
                && let Some(variable) = variable
                && let Some(text) = environment.variable(variable)?
            {
                self.insert(key, variable, text)?;
            }
        }
        Ok(())
    }

    fn insert(
        &mut self,
        key: &'static str,
        name: &'static str,
        text: &str,
    ) -> Result<(), AddressError> {
        if text.contains('\0') {
            return Err(AddressError::invalid(name, "text without a zero byte"));
        }
        // In `user= password=secret`, the password becomes the user's name, which messages show.
        if key != "password" && may_contain_password(text) {
            return Err(AddressError::NestedAddress(name));
        }
        let text = text.to_owned();
        self.0.insert(key, Value { text, name });
        Ok(())
    }

    pub(super) fn reject_unsupported(&self) -> Result<(), AddressError> {
        // Removing this option would permit plaintext, so its error names the replacement.
        if self.get("requiressl") == Some("1") {
            return Err(AddressError::RequireSsl(self.name("requiressl")));
        }
        for (key, _, harmless) in UNSUPPORTED {
            if self.get(key).is_some_and(|text| !harmless.contains(&text)) {
                return Err(AddressError::Unsupported(self.name(key)));
            }
        }
        Ok(())
    }

    /// Returns an option's value. An empty value overrides the variable and selects the default.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        debug_assert!(known_options().any(|(known, _)| known == key), "{key}");
        Some(self.0.get(key)?.text.as_str()).filter(|text| !text.is_empty())
    }

    /// Returns the choice that an option names. An empty value is invalid, so that an unset shell
    /// variable cannot turn a check off.
    pub(super) fn choice<T: Copy>(
        &self,
        key: &'static str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, AddressError> {
        let Some(value) = self.0.get(key) else {
            return Ok(None);
        };
        if let Some((_, choice)) = choices.iter().find(|(name, _)| *name == value.text) {
            return Ok(Some(*choice));
        }
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        Err(self.invalid(key, &format!("one of {}", names.join(", "))))
    }

    /// Returns an integer option. As in libpq, a negative value means the same as 0.
    pub(super) fn number(&self, key: &'static str) -> Result<Option<u32>, AddressError> {
        match self.get(key).map(|text| text.trim().parse::<i32>()) {
            None => Ok(None),
            Some(Ok(number)) => Ok(Some(u32::try_from(number).unwrap_or(0))),
            Some(Err(_)) => Err(self.invalid(key, "an integer")),
        }
    }

    pub(super) fn invalid(&self, key: &'static str, expected: &str) -> AddressError {
        AddressError::invalid(self.name(key), expected)
    }

    fn name(&self, key: &'static str) -> &'static str {
        self.0.get(key).map_or(key, |value| value.name)
    }
}

fn may_contain_password(text: &str) -> bool {
    text.contains("://") || text.to_ascii_lowercase().contains("password=")
}

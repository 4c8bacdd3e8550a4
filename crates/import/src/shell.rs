//! Builds the shell commands that the hints of an import or a create suggest.

use highwater_client::Run;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::CreateBody;

/// A builder of `highwater sequence` commands for one cluster.
#[derive(Debug)]
pub struct ShellCommands {
    /// The quoted arguments that select the cluster, with a leading space.
    pub connection: String,
}

impl ShellCommands {
    /// Returns the command that retires a sequence.
    pub(super) fn retire(&self, name: &SequenceName) -> String {
        format!("highwater sequence retire {name}{}", self.connection)
    }

    /// Returns the command that imports one mark. A dry run suggests another dry run, because its
    /// source may still be running.
    pub(super) fn import(
        &self,
        name: &SequenceName,
        mark: u64,
        max_value: u64,
        run: Run,
    ) -> String {
        let flag = if run == Run::Dry { " --dry-run" } else { "" };
        format!(
            "printf 'sequence,at_least,max_value\\n{name},{mark},{max_value}\\n' | \
             highwater sequence import -{flag}{}",
            self.connection
        )
    }

    /// Returns the command that creates a sequence with these settings.
    pub fn create(&self, name: &SequenceName, settings: &CreateBody) -> String {
        let numbers = [
            ("start", settings.start),
            ("increment", settings.increment),
            ("max-value", settings.max_value),
            ("cache", settings.cache),
            ("max-lease", settings.max_lease),
        ];
        let flags = numbers
            .into_iter()
            .filter_map(|(flag, number)| Some(format!(" --{flag} {}", number?)));
        let time = settings.time.map(|layout| format!(" --time {layout}"));
        let flags = String::from_iter(flags.chain(time));
        format!("highwater sequence create {name}{flags}{}", self.connection)
    }
}

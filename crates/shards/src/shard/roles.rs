//! Grants and checks the privileges of the roles that insert into converted tables.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::decide::decision::PlannedSequence;
use crate::decide::group::Part;
use crate::decide::selection::Selection;
use crate::error::{Error, Finding};
use crate::shard::{Shard, Transaction};
use crate::sql::{array, literal, statement_timeout};
use crate::state::buffer::Mode;
use crate::state::keys::Key;
use crate::state::survey::Survey;

/// The time for testing all roles of a shard, each of which may connect to a node.
const ALL_ROLES_WAIT: Duration = Duration::from_secs(300);

/// The tables of one shard that lease ids, each with the name of its sequence.
#[derive(Debug, Default)]
pub(crate) struct Tables<'a> {
    buffered: Vec<(&'a Key, &'a str)>,
    /// For these, each role connects to a node itself.
    unbuffered: Vec<(&'a Key, &'a str)>,
}

impl<'a> Tables<'a> {
    /// Returns the selected tables of a shard that are converted.
    pub(crate) fn converted(survey: &'a Survey, selection: &Selection) -> Self {
        let mut tables = Self::default();
        for (key, name) in survey
            .linked_keys()
            .filter(|(key, _)| selection.includes(key))
        {
            match survey.buffers.get(name) {
                Some(_) => tables.buffered.push((key, name)),
                None => tables.unbuffered.push((key, name)),
            }
        }
        tables
    }

    /// Returns the tables of a shard that will be converted.
    pub(crate) fn planned(sequences: &'a [PlannedSequence<'a>], shard: &Shard) -> Self {
        let mut tables = Self::default();
        for PlannedSequence { group, decision } in sequences {
            let keys = group.part(shard).into_iter().flat_map(Part::keys);
            let keys = keys.map(|key| (key, group.name.as_str()));
            match decision.mode() {
                Some(Mode::Native) => {}
                Some(_) => tables.buffered.extend(keys),
                None => tables.unbuffered.extend(keys),
            }
        }
        tables
    }

    pub(crate) fn sequences(&self) -> Vec<&'a str> {
        let names = self
            .buffered
            .iter()
            .chain(&self.unbuffered)
            .map(|(_, name)| *name);
        Vec::from_iter(names.collect::<BTreeSet<_>>())
    }

    pub(crate) async fn grant(&self, transaction: Transaction<'_>) -> Result<(), Error> {
        let call = format!(
            "SELECT highwater.grant_privileges({}, false), highwater.grant_privileges({}, true)",
            relations(&self.buffered),
            relations(&self.unbuffered)
        );
        transaction.execute(&call).await
    }

    /// Fails if a role could not lease. It takes no id.
    pub(crate) async fn verify(&self, transaction: Transaction<'_>) -> Result<(), Error> {
        let timeout = statement_timeout(ALL_ROLES_WAIT);
        let query = format!(
            "{timeout};
             SELECT jsonb_build_array(problem, hint) FROM highwater.role_problems({}, NULL) UNION
             SELECT jsonb_build_array(problem, hint) FROM highwater.role_problems({}, {})",
            relations(&self.buffered),
            relations(&self.unbuffered),
            array(self.unbuffered.iter().map(|(_, name)| name))
        );
        fail_with(transaction.shard(), transaction.read(&query).await?)
    }

    /// Takes one id of a buffered sequence as each role that inserts into a buffered table.
    pub(crate) async fn take_as_each_role(&self, shard: &Shard, name: &str) -> Result<(), Error> {
        let take = literal(format!("SELECT highwater.next_id({})", literal(name)));
        let timeout = statement_timeout(ALL_ROLES_WAIT);
        let query = format!(
            "{timeout};
             SELECT json_build_array(format('role %s cannot take an id: %s', role, error),
                'correct that, and run the command again')
             FROM highwater.inserting_roles({}) AS role, highwater.error_as(role, {take}) AS error
             WHERE error IS NOT NULL",
            relations(&self.buffered)
        );
        fail_with(shard, shard.read(&query).await?)
    }
}

fn relations(tables: &[(&Key, &str)]) -> String {
    let names = array(tables.iter().map(|(key, _)| &key.relation));
    format!("{names}::regclass[]")
}

fn fail_with(shard: &Shard, rows: Vec<(String, String)>) -> Result<(), Error> {
    let problem = |(what, hint)| Finding::new(what, hint).on(shard);
    Error::unless_empty(rows.into_iter().map(problem).collect())
}

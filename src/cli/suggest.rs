//! Suggests subcommands in place of an unknown one.
//!
//! clap compares a word only with the subcommands at its level, and accepts a weak similarity.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Words that other programs use, each with its subcommand. They are suggested but not accepted.
const SYNONYMS: [(&str, &str); 2] = [("start", "serve"), ("run", "serve")];

/// Subcommands that discard data, remove a node or a token, start a new cluster or end the protection
/// of a restore. Users tend to run a suggestion without reading its help, so these are never guessed.
const DESTRUCTIVE: [&str; 12] = [
    "finish-restore",
    "force-quorum",
    "init",
    "prune",
    "purge",
    "remove",
    "replace",
    "reset",
    "restore",
    "retire",
    "revoke",
    "rotate",
];

/// The hint for an attempt to reset a sequence.
const NO_SEQUENCE_RESET: &str = "a sequence cannot restart, because it would repeat ids; to number \
    new data from the start, use `highwater sequence create` with a new name, and to skip ahead, \
    use `highwater sequence advance`";

/// The length from which the start of a name is taken as its abbreviation.
const ABBREVIATION_CHARS_MIN: usize = 3;

/// Replaces clap's suggestions if `error` reports an unknown subcommand. Any other advice is
/// attached as [`ContextKind::Custom`].
pub(super) fn subcommands(root: &Command, mut error: clap::Error) -> clap::Error {
    error.remove(ContextKind::SuggestedSubcommand);
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let Some(word) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let Some(usage) = error.get(ContextKind::Usage) else {
        return error;
    };
    // Only the usage line names the command that lacks the subcommand.
    let usage = usage.to_string();
    let parent = usage.split_whitespace().fold(root, |command, name| {
        command.find_subcommand(name).unwrap_or(command)
    });
    let word = word.to_string().to_lowercase();
    let best = best_matches(root, parent, &word);
    if parent.get_name() == "sequence" && matches!(word.as_str(), "reset" | "restart") {
        let advice = ContextValue::String(NO_SEQUENCE_RESET.to_owned());
        error.insert(ContextKind::Custom, advice);
    } else if !best.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(best),
        );
    }
    error
}

/// Returns the subcommands that match `word` best. For equally close matches, a child of `parent`
/// takes precedence over a grandchild, and a grandchild over a top-level subcommand.
///
/// Other groups are not searched: `token delete` must not suggest retiring a sequence. A destructive
/// subcommand is returned only if `word` is its exact name or alias and its group was omitted.
fn best_matches(root: &Command, parent: &Command, word: &str) -> Vec<String> {
    let mut candidates = Vec::new();
    for child in visible(parent) {
        let name = child.get_name();
        candidates.push((0, name.to_owned(), child));
        candidates.extend(visible(child).map(|it| (1, format!("{name} {}", it.get_name()), it)));
    }
    candidates.extend(visible(root).map(|it| (2, format!("highwater {}", it.get_name()), it)));
    let rank = |(precedence, path, command): (u8, String, &Command)| {
        let distances = names(command).filter_map(|name| distance(word, name));
        let rank = (distances.min()?, precedence);
        let lacks_only_group = rank == (0, 1);
        let is_safe = lacks_only_group || !DESTRUCTIVE.contains(&command.get_name());
        Some((rank, is_safe.then_some(path)))
    };
    let ranked: Vec<_> = candidates.into_iter().filter_map(rank).collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min();
    let matches = ranked.into_iter().filter(|(rank, _)| Some(*rank) == best);
    matches.filter_map(|(_, path)| path).collect()
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

/// Returns the name, aliases and synonyms of `command`.
fn names(command: &Command) -> impl Iterator<Item = &str> {
    let name = command.get_name();
    let synonyms = SYNONYMS.iter().filter(move |(_, target)| *target == name);
    let names = command.get_all_aliases().chain([name]);
    names.chain(synonyms.map(|(synonym, _)| *synonym))
}

/// Returns the number of edits from `word` to `name`, if `word` can be an abbreviation or a typo.
///
/// A typo has the right first letter, and 1 edit, or 1 per 4 letters in a long word. A looser rule
/// would turn `stop` into `top` and `restart` into `restore`.
fn distance(word: &str, name: &str) -> Option<usize> {
    let edits = strsim::osa_distance(word, name);
    let is_abbreviation = word.len() >= ABBREVIATION_CHARS_MIN && name.starts_with(word);
    let is_typo = word.chars().next() == name.chars().next() && edits <= (word.len() / 4).max(1);
    (is_abbreviation || is_typo).then_some(edits)
}

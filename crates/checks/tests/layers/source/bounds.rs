//! Checks that the comment on every limit names a test that reaches it, and that the values in
//! `docs/reference/limits.md` are those in the source. A row of that page names its constant in an
//! HTML comment.

use std::collections::BTreeMap;

use super::read_page;
use super::rust_files;

/// The folders whose constants are limits of a node or its clients, each with the prefix that its
/// constants have on the page.
const FOLDERS: &[(&str, &str)] = &[
    ("crates/server/src", ""),
    ("crates/common/src", ""),
    ("crates/client/src", "client"),
    ("crates/history/src", "history"),
    ("src/agent", "agent"),
];
/// The name fragments that mark a constant as a limit.
const LIMIT_MARKERS: &[&str] = &["_MAX", "_TIMEOUT"];
/// The label in the comment of a limit that no test reaches. The reason follows it.
const NOT_REACHED: &str = "Not reached: ";

/// Constants by their path, such as `batcher::QUEUE_MAX`.
type Constants = BTreeMap<String, Constant>;

struct Constant {
    expression: String,
    comment: String,
}

/// Returns the module path of a file, which is given relative to its folder.
fn module(prefix: &str, file: &str) -> String {
    let parts = file.trim_end_matches(".rs").split('/');
    let parts = [prefix].into_iter().chain(parts);
    let parts: Vec<_> = parts
        .filter(|part| !["", "mod", "lib"].contains(part))
        .collect();
    parts.join("::")
}

/// Returns the constants that a module declares outside its tests.
fn constants(module: &str, text: &str) -> Constants {
    let code = text.split("\n#[cfg(test)]\nmod tests {").next();
    let code = code.unwrap_or_default();
    let mut found = Constants::new();
    let parts: Vec<_> = code.split("const ").collect();
    for (before, part) in parts.iter().zip(parts.iter().skip(1)) {
        if part.starts_with("fn ") {
            continue;
        }
        let Some((declaration, rest)) = part.split_once(" = ") else {
            continue;
        };
        let Some((name, _)) = declaration.split_once(": ") else {
            continue;
        };
        let above = before.rsplit('\n').skip(1).map(str::trim_start);
        let mut comment: Vec<_> = above
            .take_while(|line| line.starts_with(['/', '#']))
            .collect();
        comment.reverse();
        let constant = Constant {
            expression: rest.split(';').next().unwrap_or_default().to_owned(),
            comment: comment.join(" "),
        };
        let place = if module.is_empty() {
            name.to_owned()
        } else {
            format!("{module}::{name}")
        };
        found.insert(place, constant);
    }
    found
}

fn is_limit(place: &str) -> bool {
    let name = place.rsplit("::").next().unwrap_or(place);
    LIMIT_MARKERS.iter().any(|mark| name.contains(mark)) && !name.ends_with("_MIN")
}

/// Evaluates expressions of numbers, durations and other constants, in bytes, counts or
/// milliseconds.
struct Evaluator<'a> {
    constants: &'a Constants,
    /// The module in which names are looked up first.
    module: &'a str,
}

impl Evaluator<'_> {
    /// The operators by increasing precedence. Operators of equal precedence associate to the left.
    const OPERATORS: [&'static [&'static str]; 3] = [&[" << "], &[" + ", " - "], &[" * ", " / "]];

    fn value(&self, text: &str) -> Option<u128> {
        let text = text.trim();
        for operators in Self::OPERATORS {
            let found = operators
                .iter()
                .filter_map(|operator| Some((outside_brackets(text, operator)?, *operator)));
            if let Some((at, operator)) = found.max() {
                let left = self.value(&text[..at])?;
                let right = self.value(&text[at + operator.len()..])?;
                return match operator.trim() {
                    "<<" => left.checked_shl(u32::try_from(right).ok()?),
                    "+" => left.checked_add(right),
                    "-" => left.checked_sub(right),
                    "*" => left.checked_mul(right),
                    _ => left.checked_div(right),
                };
            }
        }
        if let Some(inner) = text.strip_prefix('(') {
            return self.value(inner.strip_suffix(')')?);
        }
        if let Some(seconds) = text.strip_prefix("Duration::from_secs(") {
            return Some(self.value(seconds.strip_suffix(')')?)? * 1_000);
        }
        if let Some(millis) = text.strip_prefix("Duration::from_millis(") {
            return self.value(millis.strip_suffix(')')?);
        }
        if let Ok(number) = text.replace('_', "").parse() {
            return Some(number);
        }
        self.resolve(text)
    }

    fn resolve(&self, name: &str) -> Option<u128> {
        let here = format!("{}::{name}", self.module);
        let has_name = |(place, _): &(&String, &Constant)| place.ends_with(&format!("::{name}"));
        let (place, constant) = match self.constants.get_key_value(&here) {
            Some(found) => found,
            None => self.constants.iter().find(has_name)?,
        };
        let module = place.rsplit_once("::")?.0;
        Evaluator { module, ..*self }.value(&constant.expression)
    }
}

/// Returns the position of the last occurrence of an operator outside parentheses.
fn outside_brackets(text: &str, operator: &str) -> Option<usize> {
    let mut depth = 0;
    let mut found = None;
    for (at, character) in text.char_indices() {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ if depth == 0 && text[at..].starts_with(operator) => found = Some(at),
            _ => {}
        }
    }
    found
}

/// Parses a cell such as `4,096`, `64 KiB` or `10 s`.
fn parse_cell(cell: &str) -> Option<u128> {
    let (number, unit) = cell.split_once(' ').unwrap_or((cell, ""));
    let number: u128 = number.replace(',', "").parse().ok()?;
    let unit = match unit {
        "" | "ms" => 1,
        "s" => 1_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return None,
    };
    Some(number * unit)
}

/// Returns one line for each row of the page that differs from the source.
fn page_violations(page: &str, constants: &Constants) -> Vec<String> {
    let mut found = Vec::new();
    for row in page.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<_> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [limit, value, beyond] = cells[..] else {
            continue;
        };
        let Some((_, place)) = beyond.split_once("<!-- ") else {
            if value != "Value" {
                found.push(format!("the row {limit} names no constant"));
            }
            continue;
        };
        let place = place.trim_end_matches(" -->");
        let Some(Constant { expression, .. }) = constants.get(place) else {
            found.push(format!("{place} is on the page but not in the source"));
            continue;
        };
        let module = place.rsplit_once("::").map_or("", |(module, _)| module);
        let actual = Evaluator { constants, module }.value(expression);
        if actual.is_none() || actual != parse_cell(value) {
            found.push(format!("{place} is {expression}, not {value}"));
        }
    }
    found
}

/// Returns one line for each limit that names no test, and for each named test that is missing.
fn comment_violations(constants: &Constants, tests: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (place, Constant { comment, .. }) in constants {
        let list = (comment.split_once("Test: ")).or_else(|| comment.split_once("Tests: "));
        let list = list.and_then(|(_, rest)| rest.split('.').next());
        let quoted = list.unwrap_or_default().split('`');
        let names: Vec<_> = quoted.skip(1).step_by(2).collect();
        if is_limit(place) && names.is_empty() && !comment.contains(NOT_REACHED) {
            found.push(format!("{place} names no test that reaches it"));
        }
        for name in names {
            if !tests.contains(&format!("fn {name}(")) {
                found.push(format!("{place}: there is no test {name}"));
            }
        }
    }
    found
}

#[test]
fn every_limit_names_a_test_and_documented_values_match() {
    let page = read_page("docs/reference/limits.md");
    let mut declared = Constants::new();
    for (folder, prefix) in FOLDERS {
        let files = rust_files(&[folder]);
        assert!(!files.is_empty(), "{folder} has no source files");
        for (file, text) in files {
            if !file.contains("/tests") && !file.contains("/sim/") {
                declared.extend(constants(&module(prefix, &file[folder.len()..]), &text));
            }
        }
    }
    let tests: String = rust_files(&["crates", "src", "tests"])
        .into_values()
        .collect();

    let mut found = page_violations(&page, &declared);
    found.extend(comment_violations(&declared, &tests));

    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

const SOURCE: &str = "
/// Test: `it_is_full`.
const QUEUE_MAX: usize = OTHER_MAX / 2 + 4 * 1024;
/// Not reached: why.
pub(super) const OTHER_MAX: usize = (1 << 11) - 1_000;
/// A further `call` fails.
/// Tests: `it_is_full`,
/// `it_waits`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
const WAIT_MIN: u8 = 1;
#[cfg(test)]
mod tests { const TEST_MAX: u8 = 1; }
";

const PAGE: &str = "
| Limit | Value | Beyond the limit |
|---|---|---|
| Queue | 4,620 | 503 <!-- a::QUEUE_MAX --> |
| Wait | 2 s | 503 <!-- a::WAIT_TIMEOUT --> |
| `PUT /v1` | creates |
";

fn violations_after_edit(from: &str, to: &str) -> Vec<String> {
    assert!(PAGE.contains(from) || SOURCE.contains(from));
    let constants = constants(&module("", "/a/mod.rs"), &SOURCE.replace(from, to));
    let tests = "fn it_is_full() {} async fn it_waits() {}";
    let mut found = page_violations(&PAGE.replace(from, to), &constants);
    found.extend(comment_violations(&constants, tests));
    found
}

#[test]
fn missing_changed_or_untested_limit_is_reported() {
    assert_eq!(violations_after_edit("4,620", "4,620"), [""; 0]);

    let cases = [
        (
            "<!-- a::QUEUE_MAX -->",
            "",
            "the row Queue names no constant",
        ),
        (
            "4,620",
            "4,621",
            "a::QUEUE_MAX is OTHER_MAX / 2 + 4 * 1024, not 4,621",
        ),
        (
            "2 s",
            "2 ms",
            "a::WAIT_TIMEOUT is Duration::from_secs(2), not 2 ms",
        ),
        (
            "`it_waits`",
            "`it_hurries`",
            "a::WAIT_TIMEOUT: there is no test it_hurries",
        ),
        (
            "/// Not reached: why.\n",
            "",
            "a::OTHER_MAX names no test that reaches it",
        ),
        (
            "a::QUEUE_MAX",
            "b::GONE_MAX",
            "b::GONE_MAX is on the page but not in the source",
        ),
    ];
    for (from, to, violation) in cases {
        assert_eq!(violations_after_edit(from, to), [violation]);
    }
}

//! Style checks: a file's non-test code must be short, and tests must not sleep or be ignored.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{is_test_file, rust_files};

/// The maximum number of lines before a file's tests, not counting comments.
const LINES_MAX: usize = 400;

/// Splits a file into its code and its tests.
pub(super) fn split_tests<'t>(file: &str, text: &'t str) -> (&'t str, &'t str) {
    if is_test_file(file) {
        return ("", text);
    }
    let tests_start = text.match_indices("\n#[cfg(test)]\n").find(|(at, _)| {
        // Only an inline module starts the tests. A module in its own file can be declared
        // anywhere.
        let line = text[*at..].lines().nth(2).unwrap_or_default();
        line.contains("mod ") && line.ends_with('{')
    });
    text.split_at(tests_start.map_or(text.len(), |(at, _)| at))
}

fn violations(file: &str, text: &str) -> Vec<String> {
    let (code, tests) = split_tests(file, text);
    let is_comment = |line: &str| line.trim_start().starts_with("//");
    let lines = code.lines().filter(|line| !is_comment(line)).count();
    let mut found = Vec::new();
    if lines > LINES_MAX {
        found.push(format!(
            "{file} has {lines} lines of code, and the limit is {LINES_MAX}: split it by subject"
        ));
    }
    let first_line = code.matches('\n').count();
    walk(
        tests.parse().unwrap(),
        &mut FunctionContext::default(),
        &mut |line, message| {
            found.push(format!("{file}:{}: {message}", first_line + line));
        },
    );
    found
}

/// The function that encloses the current tokens.
#[derive(Default)]
struct FunctionContext {
    function: String,
    clock: Clock,
    clock_next: Clock,
}

#[derive(Default, Clone, Copy, PartialEq)]
enum Clock {
    #[default]
    Real,
    Paused,
}

fn walk(tokens: TokenStream, context: &mut FunctionContext, found: &mut dyn FnMut(usize, String)) {
    let tokens: Vec<_> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        let line = token.span().start().line;
        match (token, tokens.get(index + 1)) {
            (TokenTree::Punct(character), Some(TokenTree::Group(attribute)))
                if character.as_char() == '#' =>
            {
                let words = attribute.stream().to_string();
                if words.starts_with("ignore") {
                    found(
                        line,
                        "this test is ignored: enable it or remove it".to_owned(),
                    );
                }
                if words.contains("start_paused = true") {
                    context.clock_next = Clock::Paused;
                }
            }
            (TokenTree::Ident(word), Some(TokenTree::Ident(name))) if word == "fn" => {
                context.function = name.to_string();
                context.clock = std::mem::take(&mut context.clock_next);
            }
            (TokenTree::Ident(word), Some(TokenTree::Group(arguments)))
                if word == "sleep"
                    && arguments.delimiter() == Delimiter::Parenthesis
                    && context.clock == Clock::Real
                    && !context.function.starts_with("wait_") =>
            {
                let function = &context.function;
                let fix = "poll with a deadline in a function named `wait_*`, or pause the clock";
                found(line, format!("{function} sleeps: {fix}"));
            }
            _ => {}
        }
        if let TokenTree::Group(group) = token {
            walk(group.stream(), context, found);
        }
    }
}

#[test]
fn files_are_short_and_no_test_sleeps_or_is_ignored() {
    let files = rust_files(&["src", "crates", "tests", "bench/src"]);
    let found: Vec<_> = files
        .iter()
        .flat_map(|(file, text)| violations(file, text))
        .collect();

    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn long_file_ignored_test_and_sleep_are_reported() {
    let long = "\n".repeat(LINES_MAX + 1);
    assert_eq!(violations("src/a.rs", &long).len(), 1);
    assert_eq!(violations("src/a/tests.rs", &long).len(), 0);
    assert_eq!(violations("crates/server/src/sim/a.rs", &long).len(), 0);
    let comments = "    /// A comment.\n".repeat(LINES_MAX + 1);
    assert_eq!(violations("src/a.rs", &comments).len(), 0);
    let declared = format!("\n#[cfg(test)]\nmod tests;\n{long}");
    assert_eq!(violations("src/a.rs", &declared).len(), 1);

    let tests = "fn f() { sleep(d) }\n#[cfg(test)]\nmod tests {\n#[ignore = \"slow\"]\nfn g() { t::sleep(d) }\n}";
    let [ignored, sleeps] = &violations("src/a.rs", tests)[..] else {
        panic!("expected two violations")
    };
    assert!(
        ignored.starts_with("src/a.rs:4: this test is ignored"),
        "{ignored}"
    );
    assert!(sleeps.starts_with("src/a.rs:5: g sleeps"), "{sleeps}");
}

#[test]
fn sleep_is_allowed_in_wait_helper_or_with_paused_clock() {
    let text = "fn wait_until() { sleep(d) }\n#[tokio::test(start_paused = true)]\nasync fn g() { sleep(d).await }";

    assert_eq!(violations("tests/a.rs", text), [""; 0]);
    assert_eq!(
        violations("tests/a.rs", &text.replace("start_paused = true", "")).len(),
        1
    );
}

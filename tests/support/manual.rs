//! Reads the manual at run time, so that editing a page does not rebuild the tests.

use std::fs;
use std::path::Path;

/// Returns the text of the page at this path from the repository root.
#[track_caller]
pub(crate) fn read_page(path: &str) -> &'static str {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
    assert!(text.is_ok(), "cannot read {path}: {text:?}");
    text.unwrap_or_default().leak()
}

/// Returns the code blocks of `text` that are in this language.
pub(crate) fn code_blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let fence = format!("```{language}\n");
    let parts = text.split(fence.as_str()).skip(1);
    parts
        .map(|part| part.split_once("```").unwrap().0)
        .collect()
}

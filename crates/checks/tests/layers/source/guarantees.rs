//! Checks that every test named on the testing page exists.

use super::read_page;
use super::rust_files;

/// Returns the test names on a page: lowercase identifiers of 5 or more words in backticks, with
/// any module path removed.
fn tests_named(page: &str) -> Vec<&str> {
    let quoted = page.split('`').skip(1).step_by(2);
    let names = quoted.map(|quoted| quoted.rsplit("::").next().unwrap_or(quoted));
    let is_test_name = |name: &&str| {
        name.matches('_').count() > 3 && name.chars().all(|c| c == '_' || c.is_alphanumeric())
    };
    names
        .filter(is_test_name)
        .filter(|name| name.to_lowercase() == **name)
        .collect()
}

#[test]
fn tests_named_on_testing_page_exist() {
    let page = read_page("docs/internals/testing.md");
    let files = rust_files(&["crates", "src", "tests"]);

    let named = tests_named(&page);

    assert!(named.len() > 5, "{named:?}");
    for name in named {
        let function = format!("fn {name}(");
        assert!(
            files.values().any(|text| text.contains(&function)),
            "test {name} does not exist"
        );
    }
}

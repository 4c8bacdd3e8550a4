//! Tests how a declaration compares `--expires-in` with the lifetime of the token's secret.

use super::{CREATE, Fixture, LIFETIME, Recorder};

const UNLIMITED: &[&str] = &["create a"];
const LIMITED: &[&str] = &["create a --expires-in 90d"];
const ROTATED_UNLIMITED: &[&str] = &["create b", "rotate a"];
const ROTATED: &[&str] = &["create b --expires-in 1d", "rotate a --expires-in 90d"];
const INHERITED: &[&str] = &["create b --expires-in 90d", "rotate a"];

/// Columns: the commands that give the token the secret `a`, the declaration, its exit code, and its
/// exit code with a node of release 0.14.1.
const CASES: &[(&[&str], &str, i32, i32)] = &[
    (UNLIMITED, "create a", 0, 0),
    (UNLIMITED, "replace b", 0, 0),
    (UNLIMITED, "replace b --expires-in 90d", 0, 0),
    (ROTATED_UNLIMITED, "replace a", 0, 0),
    (ROTATED_UNLIMITED, "replace c", 0, 0),
    (LIMITED, "create a --expires-in 90d", 0, 0),
    (LIMITED, "replace b --expires-in 1d", 0, 0),
    (LIMITED, "replace b --expires-in 365d", 0, 0),
    (LIMITED, "rotate b", 0, 0),
    (ROTATED, "create a --expires-in 90d", 0, 0),
    (ROTATED, "rotate a --expires-in 2160h", 0, 0),
    (ROTATED, "rotate a", 0, 0),
    (ROTATED, "rotate c", 0, 0),
    (INHERITED, "replace a --expires-in 90d", 0, 0),
    (UNLIMITED, "create a --expires-in 90d", 4, 4),
    (ROTATED_UNLIMITED, "rotate a --expires-in 90d", 4, 4),
    (LIMITED, "replace a", 4, 4),
    (LIMITED, "create a --expires-in 365d", 4, 4),
    (ROTATED, "create a --expires-in 1d", 4, 4),
    (ROTATED, "create a --expires-in 365d", 4, 0),
    (ROTATED, "replace a --expires-in 365d", 4, 0),
    (ROTATED, "rotate a --expires-in 365d", 4, 0),
    (ROTATED, "create a", 4, 0),
    (INHERITED, "replace a", 4, 0),
    // Release 0.14.1 accepted these two with any node.
    (LIMITED, "replace b", 4, 4),
    (ROTATED, "replace c", 4, 4),
];

/// Returns the command line for a subcommand, followed by a secret's file and further options.
fn command(case: &str) -> String {
    let (verb, rest) = case.split_once(' ').unwrap();
    let start = match verb {
        "create" => CREATE.to_owned(),
        "replace" => format!("{CREATE} --replace --overlap 0s --force"),
        _ => "token rotate web --overlap 0s --force".to_owned(),
    };
    format!("{start} --secret-file @{rest}")
}

#[tokio::test(flavor = "multi_thread")]
async fn declaration_needs_the_lifetime_of_the_secret_and_its_repeat_agrees() {
    let fixture = Fixture::start().await;
    let older = Recorder::start(&fixture.url, LIFETIME).await;

    for &(earlier, declaration, exit, older_exit) in CASES {
        for (url, exit) in [(&fixture.url, exit), (&older.url, older_exit)] {
            for step in earlier {
                fixture.expect(&command(step), 0);
            }
            let before = fixture.tokens();

            let first = fixture.run_at(url, &command(declaration), "");
            let repeat = fixture.run_at(url, &command(declaration), "");

            let case = format!("{earlier:?}, {declaration}: {}{}", first.err, repeat.err);
            assert_eq!([first.exit, repeat.exit], [exit; 2], "{case}");
            assert!(exit == 0 || fixture.tokens() == before, "{case}");
            fixture.expect("token revoke web", 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_replacement_succeeds_with_the_suggested_lifetime() {
    let fixture = Fixture::start().await;
    fixture.expect(&command("create a --expires-in 36h"), 0);
    let replace = command("replace b");

    let error = fixture.expect(&replace, 4).err;

    assert_eq!(fixture.valid(&["a", "b"]), ["a"]);
    let (_, advice) = error.split_once("add ").unwrap();
    let (option, _) = advice.split_once(',').unwrap();
    fixture.expect(&format!("{replace} {option}"), 0);
    assert_eq!(fixture.valid(&["a", "b"]), ["b"]);
    assert_eq!(fixture.tokens()["tokens"][0]["lifetime_seconds"], 129_600);
}

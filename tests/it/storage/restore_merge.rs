//! Tests restores from the backups of a cluster whose history forked in a rollback.

use std::path::Path;

use serde_json::json;

use super::restore_floors::{report, shell};
use crate::support::backup::back_up_directory;
use crate::support::files::copy_tree;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};

/// Runs a script against a node on the directory `data`, and then backs that up to `backup`. Returns
/// the script's output.
async fn serve(directory: &Path, data: &str, backup: &str, script: &str) -> String {
    let data = directory.join(data);
    let admin = directory.join("admin");
    let token = ["--admin-token-file", admin.to_str().unwrap()];
    let node = Node::start(&directory.join("log"), with_args(serve_args(&data), &token));
    let url = wait_until_ready(&data).await;
    let prelude = format!(
        r#"set -e; export HIGHWATER_URL={url} HIGHWATER_TOKEN_FILE=admin
        hw() {{ "$hw" "$@" --timeout 60s; }}
        token() {{ for name; do hw token create $name --scope 'lease:*' --out $name; done; }}"#
    );
    let (out, _) = shell(directory, &format!("{prelude}\n{script}"), 0);
    assert!(node.terminate().await.success());
    back_up_directory(&data, &directory.join(backup));
    out
}

const COMMON: &str = "
    for name in photos gone day:2025010{1,2}; do hw sequence create $name; done
    hw sequence create small --max-value 100
    token kept leaked rotated";
const INTACT: &str = "
    hw sequence create even --start 2 --increment 2; hw lease even 10
    hw sequence create events --time js
    hw sequence alter small --max-value 1000; hw lease small 500
    hw lease gone; hw sequence retire gone
    hw sequence purge --prefix day: --before day:20250102 --yes
    hw token revoke leaked; hw token rotate rotated --overlap 0s --out renewed";
const CHECK: &str = "
    for name in photos even small gone day:20250101; do hw next $name || echo none; done
    hw next events >/dev/null
    for name in kept leaked rotated renewed third; do
        if hw next photos --token-file $name >/dev/null; then echo $name; fi
    done";

#[tokio::test(flavor = "multi_thread")]
async fn longer_history_revives_nothing_that_the_intact_one_used_up() {
    let guard = tempfile::tempdir().unwrap();
    let directory = guard.path();
    shell(directory, r#""$hw" token generate --out admin"#, 0);
    serve(directory, "data", "common", COMMON).await;
    copy_tree(&directory.join("data"), &directory.join("copy"));
    serve(directory, "data", "intact", INTACT).await;
    serve(
        directory,
        "copy",
        "longer",
        "for n in {1..25}; do hw lease photos; done",
    )
    .await;
    serve(directory, "copy", "more-tokens", "token first second third").await;

    for (fork, valid, revoked) in [
        ("longer", "renewed", json!(["leaked", "rotated"])),
        (
            "more-tokens",
            "third",
            json!(["first", "leaked", "rotated", "second"]),
        ),
    ] {
        let merged = report(
            directory,
            &format!("cat common intact {fork} | restore - --no-advance"),
        );
        let data = format!("{fork}-data");
        copy_tree(&directory.join("restored"), &directory.join(&data));
        let found = serve(directory, &data, &format!("{fork}-after"), CHECK).await;

        assert_eq!(found, format!("26\n22\n501\nnone\nnone\nkept\n{valid}\n"));
        assert_eq!(merged["revoked_tokens"], revoked);
        assert_eq!(
            merged["differing_sequences"],
            json!(["day:20250101", "gone", "small"])
        );
    }

    // An earlier backup of the same history costs no token.
    for files in ["common intact", "common longer more-tokens"] {
        let merged = report(directory, &format!("restore {files} --no-advance"));
        assert_eq!(merged["revoked_tokens"], json!([]));
    }
}

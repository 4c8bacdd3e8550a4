//! Tests that `reset --backup` and `restore` continue without data only if it is lost.

use std::fs;
use std::path::Path;

use super::{RESET, RESTORE, Site};
use crate::support::node::read_tree;

/// Returns a site whose directory `used` holds a cluster that was restored from the backup `old`,
/// and has granted ids. It has a snapshot, and `latest` is its backup.
async fn restored_site() -> Site {
    let site = Site::new().await;
    site.sh("highwater backup old --from-dir data && rm -r data", 0);
    site.sh(&format!("{RESTORE} old --data-dir used"), 0);
    site.sh("highwater backup early --from-dir used", 0);
    site.serve("used", &["next photos"]).await;
    site.sh("highwater backup latest --from-dir used", 0);
    site
}

#[tokio::test]
async fn denied_permission_stops_both_commands_until_it_is_fixed() {
    let site = restored_site().await;
    let outdated = format!("{RESTORE} old --data-dir data");
    let too_low = "highwater restore early --data-dir data --no-advance --dry-run";
    site.sh(&format!("cp -a used data && {RESET}"), 0);

    for (mode, path) in [
        ("0", "reset"),
        ("600", "reset"),
        ("0", "reset/1"),
        ("600", "reset/1"),
        ("0", "reset/1/identity.reset"),
        ("0", "reset/1/superblock"),
        ("0", "reset/1/snapshots"),
        ("0", "reset/1/snapshots/*"),
        ("0", "reset/1/sled"),
        ("600", "reset/1/sled"),
        ("0", "reset/1/sled/conf"),
        ("0", "reset/1/sled/db"),
    ] {
        site.sh(&format!("chmod {mode} data/{path}"), 0);

        for command in [RESET, &outdated, too_low] {
            let error = site.sh(&format!("# {mode} {path}\n{command}"), 1);

            assert!(error.contains("give this node's user access"), "{error}");
        }

        site.sh(&format!("chmod u+rwx data/{path}"), 0);
    }

    site.sh(&format!("{RESET} && cmp backup latest"), 0);
    assert!(site.sh(&outdated, 1).contains("may have granted ids"));
    site.sh(too_low, 4);
}

#[tokio::test]
async fn denied_permission_stops_no_command_that_does_not_need_the_file() {
    let site = restored_site().await;
    // The first copy is of an unrelated cluster.
    site.serve("data", &[]).await;
    site.sh(&format!("{RESET} && cp -a used/. data && {RESET}"), 0);
    site.sh("chmod 0 data/reset/1/sled/db data/reset/2/ready.json", 0);

    site.sh(&format!("{RESET} && cmp backup latest"), 0);
    site.sh(&format!("{RESTORE} latest --data-dir data"), 0);

    // A script verifies a backup in this way, from any working directory.
    site.sh("mkdir -m 0 private", 0);
    let verify = "highwater restore latest --data-dir private/unused --no-advance --dry-run";
    site.sh(&format!("{verify} && rmdir private"), 0);
}

/// Gives a file's first frame the next format version, and a valid checksum.
fn raise_version(file: &Path, frame_bytes_max: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[7] += 1;
    let body = &bytes[12..bytes.len().min(frame_bytes_max)];
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..8]), body);
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    fs::write(file, bytes).unwrap();
}

#[tokio::test]
async fn data_that_may_be_intact_stops_both_commands_until_the_operator_gives_it_up() {
    let site = restored_site().await;
    let restore = format!("{RESTORE} latest --data-dir data");
    for file in ["identity", "superblock"] {
        fs::copy(site.path("used").join(file), site.path(file)).unwrap();
        raise_version(&site.path(file), 4096);
    }

    for (fault, fix) in [
        ("cp ../identity .", "run that version"),
        ("cp ../superblock .", "run that version"),
        ("chmod 0 identity", "give this node's user access"),
        ("touch sled/snap.0 && chmod 0 sled/snap.0", "user access"),
        ("rm -r sled && ln -s ../unmounted sled", "mount its disk"),
        ("ln -sf ../unmounted sled/db", "mount its disk"),
        ("ln -sf ../unmounted superblock", "mount its disk"),
        ("rm -r snapshots && ln -s gone snapshots", "mount its disk"),
    ] {
        // The earlier copy must not take the place of the later one.
        let earlier = format!("cp -a used data && {RESET} && cp -a used/. data");
        site.sh(&format!("{earlier} && cd data && {fault}"), 0);

        let errors = [RESET, &restore].map(|command| site.sh(&format!("# {fault}\n{command}"), 1));

        for error in &errors {
            assert!(error.contains(fix), "{error}");
            assert!(error.contains("the data in data/reset/2 "), "{error}");
        }
        site.continue_without_data(&errors[0]);
        site.sh(RESET, 10);
        assert!(!site.has_backup(), "{fault}");
        site.sh(&format!("{restore} && rm -r data"), 0);
    }
}

#[tokio::test]
async fn data_behind_dangling_symlinks_is_saved_once_they_are_absolute() {
    let site = restored_site().await;
    let outdated = format!("{RESTORE} old --data-dir data");

    for files in [
        "sled",
        "identity",
        "sled superblock snapshots",
        "sled superblock snapshots identity",
    ] {
        site.sh("cp -a used data && mkdir disk", 0);
        site.sh(
            &format!("for f in {files}; do mv data/$f disk && ln -s ../disk/$f data; done"),
            0,
        );

        for command in [RESET, &outdated] {
            let error = site.sh(&format!("# {files}\n{command}"), 1);

            assert!(error.contains("is a symlink"), "{error}");
        }

        let target = r#""$PWD/disk/$(basename $f .reset)""#;
        let links = "$(find data -type l)";
        site.sh(
            &format!("for f in {links}; do ln -sfn {target} $f; done"),
            0,
        );
        site.sh(&format!("{RESET} && cmp backup latest"), 0);
        site.sh("rm -r data disk", 0);
    }
}

#[tokio::test]
async fn copy_on_an_unmounted_disk_stops_both_commands() {
    let site = restored_site().await;
    let outdated = format!("{RESTORE} old --data-dir data");
    site.sh(
        &format!("mv used data && {RESET} && mv data/reset/1 disk"),
        0,
    );
    site.sh(r#"ln -s "$PWD/mounted" data/reset/1"#, 0);

    for command in [RESET, &outdated] {
        assert!(site.sh(command, 1).contains("mount its disk"));
    }

    site.sh(
        &format!("mv disk mounted && {RESET} && cmp backup latest"),
        0,
    );
    assert!(site.sh(&outdated, 1).contains("may have granted ids"));
}

#[tokio::test]
async fn reset_of_the_copy_itself_does_not_hide_its_data() {
    let site = restored_site().await;
    site.sh(&format!("mv used data && {RESET}"), 0);

    site.sh("highwater reset --data-dir data/reset/1", 0);

    site.sh(&format!("{RESET} && cmp backup latest"), 0);
    let error = site.sh(&format!("{RESTORE} old --data-dir data"), 1);
    assert!(error.contains("may have granted ids"), "{error}");
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn damage_to_any_file_lets_the_restore_finish() {
    type Damage = fn(&[u8]) -> Option<Vec<u8>>;
    let damages: [(&str, Damage); 5] = [
        ("delete", |_| None),
        ("empty", |_| Some(Vec::new())),
        ("truncate", |bytes| Some(bytes[..bytes.len() / 2].to_vec())),
        ("zero", |bytes| Some(vec![0; bytes.len()])),
        // In Highwater's own files, this byte is the format version.
        ("flip", |bytes| {
            let mut flipped = bytes.to_vec();
            *flipped.get_mut(7)? ^= 0x40;
            Some(flipped)
        }),
    ];
    let site = restored_site().await;
    let used = site.path("used");
    let files = read_tree(&used).into_keys();
    let files = Vec::from_iter(files.filter(|file| file.is_file()));
    assert!(files.len() > 4, "{files:?}");

    for file in files {
        for (name, damage) in damages {
            site.sh("cp -a used data", 0);
            let file = site.path("data").join(file.strip_prefix(&used).unwrap());
            match damage(&fs::read(&file).unwrap()) {
                Some(bytes) => fs::write(&file, bytes).unwrap(),
                None => fs::remove_file(&file).unwrap(),
            }

            let case = format!("# {name} {}", file.display());
            site.sh(&format!("{case}\n{RESET} || [ $? = 10 ]"), 0);
            let restore = format!("{RESTORE} latest backup --data-dir data");
            site.sh(&format!("{case}\n{restore} && rm -r data"), 0);
        }
    }
}

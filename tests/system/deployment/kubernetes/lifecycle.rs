//! Takes a release through the procedures of docs/operate/kubernetes.md, while workers lease ids.

use std::fs::{self, File};
use std::path::Path;
use std::process::Output;

use rand::seq::SliceRandom as _;
use tokio::process::Command;

use super::pod::shell;
use super::release::Release;
use crate::deployment::runbooks::finish_with_gaps;
use crate::support::manual::read_page;
use crate::support::namespaces::enter;
use crate::support::node::{run_to_exit, wait_until};
use crate::support::recorded_load::RecordedLoad;

const PAGE: &str = "docs/operate/kubernetes.md";

/// Builds a `highwater` command that runs in a pod. Single spaces separate the arguments.
fn exec(release: &Release, ordinal: u64, arguments: &str) -> Command {
    release.pods[&ordinal].exec(["highwater"].into_iter().chain(arguments.split(' ')))
}

async fn succeed(command: Command) -> Vec<u8> {
    let Output {
        status,
        stdout,
        stderr,
    } = run_to_exit(command).await;
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    stdout
}

#[tokio::test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
async fn no_id_repeats_from_first_start_to_restore() {
    // Private mounts and a private network.
    if !enter("-mn") {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let mut release = Release::install(guard.path());
    let first = start(&mut release).await;
    let mut load = RecordedLoad::new(guard.path(), &"photos".parse().unwrap());
    load.run.client = release.client();
    for name in ["w1", "w2"] {
        load.add(name.to_owned(), 1, &release.urls());
    }
    load.wait_until_granted(20).await;

    eprintln!("restart with new addresses");
    release.recreate_pods("replicas=3").await;
    assert_eq!(wait_for_grants(&mut release, &load).await, first);

    scale(&mut release, &load, &first).await;
    replace_volumes(&mut release, &load).await;
    back_up(&mut release).await;
    lose_and_restore(&mut release, &load, &[0, 1]).await;
    // The volume now has a backup of each cluster. Restoring the older one would repeat ids.
    release.wait_until_job_succeeds("CronJob").await;
    load.wait_until_granted(20).await;
    lose_and_restore(&mut release, &load, &[0, 1, 2]).await;

    finish_with_gaps(load).await;
}

/// Waits until the cluster is healthy and grants ids. Returns the pods' node ids.
async fn wait_for_grants(release: &mut Release, load: &RecordedLoad) -> Vec<u64> {
    let ids = release.wait_until_healthy().await;
    load.wait_until_granted(20).await;
    ids
}

/// Starts the pods in a random order and initializes the cluster. Returns the pods' node ids.
async fn start(release: &mut Release) -> Vec<u64> {
    let mut order = [0, 1, 2];
    order.shuffle(&mut rand::rng());
    eprintln!("first start in the order {order:?}");
    for ordinal in order {
        release.create_pod(ordinal).await;
    }
    assert_waiting(release, &order).await;

    succeed(exec(release, 0, "init --data-dir /data")).await;

    let ids = release.wait_until_healthy().await;
    let create = "sequence create photos --url https://ids.prod.svc.cluster.test:7101";
    succeed(exec(release, 1, create)).await;
    ids
}

async fn scale(release: &mut Release, load: &RecordedLoad, first: &[u64]) {
    let mut highest = *first.iter().max().unwrap();
    // The second round finds the volumes that the first one left.
    for round in 1..=2 {
        eprintln!("scale to 5, round {round}");
        release.scale(5).await;
        let ids = wait_for_grants(release, load).await;
        assert_eq!(ids[..3], *first);
        assert!(ids[3..].iter().all(|id| highest < *id), "{ids:?}");
        highest = ids.into_iter().max().unwrap();

        eprintln!("scale to 3, round {round}");
        release.scale(3).await;
        assert_eq!(wait_for_grants(release, load).await, first);
    }
}

async fn replace_volumes(release: &mut Release, load: &RecordedLoad) {
    let mut before = release.wait_until_healthy().await;
    for (ordinal, at) in [(0, 0), (2, 2)] {
        eprintln!("lose volume {ordinal}");
        release.lose_volumes(&[ordinal]).await;

        let after = wait_for_grants(release, load).await;
        assert!(
            before.iter().all(|id| *id < after[at]),
            "{before:?} {after:?}"
        );
        before[at] = after[at];
        assert_eq!(after, before);
    }
}

/// Runs the `CronJob` 3 times, and checks that the last 2 files remain.
async fn back_up(release: &mut Release) {
    eprintln!("back up");
    let directory = release.machine.directory.clone();
    let token = succeed(exec(release, 0, "token create backup --scope backup")).await;
    fs::write(directory.join("secrets/ids-backup/token"), token).unwrap();
    let mut listings = Vec::new();

    for _ in 0..3 {
        release.wait_until_job_succeeds("CronJob").await;
        let files = fs::read_dir(directory.join("claims/backups/ids")).unwrap();
        let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
        files.sort();
        listings.push(files);
    }

    assert_eq!(listings.iter().map(Vec::len).collect::<Vec<_>>(), [1, 2, 2]);
    assert_eq!(listings[2][0], listings[1][1]);
}

/// Copies the newest file from the backup volume with the page's command. Returns its name.
async fn copy_newest_backup(release: &mut Release, directory: &Path) -> String {
    let page = read_page(PAGE);
    let (_, rest) = page.split_once("kubectl exec deploy/").unwrap();
    let (name, pipeline) = rest.lines().next().unwrap().split_once(" -- ").unwrap();
    let (remote, local) = pipeline.rsplit_once(" | ").unwrap();
    let pod = release.create_deployment_pod(name);

    let output = succeed(pod.exec(["sh", "-c", remote])).await;
    fs::write(directory.join("../output"), output).unwrap();
    shell(directory, &format!("{local} <../output"));

    let names = |path: &Path| {
        let files = fs::read_dir(path).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap())
    };
    let volume = release.machine.directory.join("claims/backups/ids");
    let newest = names(&volume).max().unwrap();
    assert_eq!(names(directory).collect::<Vec<_>>(), [newest.as_str()]);
    newest
}

/// Asserts that no pod serves a write, and that the pods with empty volumes are live but not ready.
async fn assert_waiting(release: &Release, empty: &[u64]) {
    let create = run_to_exit(exec(release, 0, "sequence create albums --timeout 2s")).await;
    assert!(matches!(create.status.code(), Some(7 | 8)), "{create:?}");
    for ordinal in empty {
        let pod = &release.pods[ordinal];
        assert!(pod.passes("livenessProbe").await, "{ordinal}");
        assert!(!pod.passes("readinessProbe").await, "{ordinal}");
    }
}

/// Loses volumes, and restores from the remaining ones and the newest backup with the page's commands.
async fn lose_and_restore(release: &mut Release, load: &RecordedLoad, lost: &[u64]) {
    eprintln!("lose volumes {lost:?}");
    release.lose_volumes(lost).await;
    assert_waiting(release, lost).await;
    load.stop_workers().await;
    let reset = "reset --data-dir /data --backup";
    let restore = "restore - --data-dir /data --advance-suggested --old-cluster-is-stopped";
    let preview = "restore - --data-dir /data --advance-suggested --dry-run";
    let pack = "tar cf - *.backup";
    let page = read_page(PAGE);
    assert!(
        [reset, pack, preview, restore]
            .iter()
            .all(|command| page.contains(command))
    );

    release.recreate_pods("maintenance=true").await;
    let guard = tempfile::tempdir_in(&release.machine.directory).unwrap();
    let directory = guard.path();
    let newest = copy_newest_backup(release, directory).await;
    for ordinal in 0..3 {
        let backup = succeed(exec(release, ordinal, reset)).await;
        fs::write(directory.join(format!("ids-{ordinal}.backup")), backup).unwrap();
    }
    let mut tar = Command::new("sh");
    tar.args(["-c", pack]).current_dir(directory);
    let archive = directory.join("backups.tar");
    fs::write(&archive, tar.output().await.unwrap().stdout).unwrap();
    for command in [preview, restore] {
        let mut command = exec(release, 0, command);
        command.stdin(File::open(&archive).unwrap());
        let printed = String::from_utf8(succeed(command).await).unwrap();
        assert!(printed.contains("ids-2.backup"), "{printed}");
        assert!(printed.contains(&newest), "{printed}");
    }
    if lost.len() == 3 {
        eprintln!("restore into every pod by mistake");
        for ordinal in 1..3 {
            let mut command = exec(release, ordinal, restore);
            command.stdin(File::open(&archive).unwrap());
            succeed(command).await;
        }
        release.recreate_pods("maintenance=false").await;
        assert_restored_pods_wait(release).await;
        release.recreate_pods("maintenance=true").await;
        for ordinal in 1..3 {
            succeed(exec(release, ordinal, reset)).await;
        }
    }
    release.recreate_pods("maintenance=false").await;

    load.add(format!("after-{}", lost.len()), 1, &release.urls());
    wait_for_grants(release, load).await;
}

/// Waits until each pod has found another restore, and asserts that it is not ready.
async fn assert_restored_pods_wait(release: &Release) {
    for (ordinal, pod) in &release.pods {
        let url = format!("https://ids-{ordinal}.ids-nodes.prod.svc.cluster.test:7101");
        let check = format!("cluster status --check --url {url}");
        wait_until("the pod reports another restore", async || {
            let output = run_to_exit(exec(release, *ordinal, &check)).await;
            String::from_utf8_lossy(&output.stdout).contains("a backup was also restored")
        })
        .await;
        assert!(!pod.passes("readinessProbe").await, "{ordinal}");
    }
}

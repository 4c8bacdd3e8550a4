//! Runs the procedures of docs/operate/kubernetes.md on a real cluster, while a worker checks
//! every id.

use std::time::Duration;

use super::cluster::{Cluster, Families};
use super::release::{CHART, NODES, Release, blocks, install_command, upgrade_command};

/// The revision of release 0.4.0.
const RELEASE_0_4_0: &str = "6b61aee";

/// A stub of the Prometheus Operator's definition, so that Helm can create a `ServiceMonitor`.
const DEFINE_SERVICE_MONITOR: &str = "kubectl create --filename - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {plural: servicemonitors, kind: ServiceMonitor}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
END";

const CREATE_BACKUP_CLAIM: &str = "kubectl create --filename - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
END";

/// Keeps the pods 3, 4 and 6 from starting.
const CREATE_CLAIMS_THAT_NEVER_BIND: &str = "for pod in 3 4 6; do kubectl create --filename - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-ids-$pod}
spec: {storageClassName: missing, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
END
done";

/// Deletes pods before they have drained. If `kubectl delete` waits for several pods, it can mistake
/// a replacement for a deleted pod, and never return.
const KILL_PODS: &str = "kubectl delete pod --grace-period 1 --wait=false";

const JOBS_ARE_COMPLETE: &str = "kubectl wait --for condition=Complete job --all";

#[test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
fn no_id_repeats_from_install_to_restore() {
    let cluster = Cluster::start(Families::DualStack, Duration::ZERO);
    let mut release = Release::install(cluster, &install_command(""));

    delete_pods(&mut release);
    upgrade_to_both_families(&mut release);
    scale(&mut release);
    replace_volume(&mut release);
    renew_certificate(&mut release);
    monitor(&release);
    back_up(&release);
    lose_and_restore(&mut release, &[0, 1]);
    // The backup volume now has a file of each cluster. Restoring the older one would repeat ids.
    lose_and_restore(&mut release, &[0, 1, 2]);
    release.cluster.log("done");
}

// The pods look up each other's names before those exist, and the cache keeps that response.
#[test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
fn chart_installs_with_only_ipv6_and_a_dns_cache() {
    let cluster = Cluster::start(Families::Ipv6, Duration::from_secs(30));

    let release = Release::install(cluster, &install_command("--set ipv6=true"));

    release.assert_service_addresses(1);
}

#[test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
fn release_of_chart_0_4_0_survives_upgrade_and_reinstall() {
    let cluster = Cluster::start(Families::Ipv4, Duration::ZERO);
    cluster.sh(&format!(
        r#"mkdir old; git -C "$CHECKOUT" archive {RELEASE_0_4_0} {CHART} | tar xf - -C old"#
    ));
    let install = install_command("");
    let mut release = Release::install(cluster, &install.replace(CHART, &format!("old/{CHART}")));
    let node_ids = release.wait_until_healthy(3);
    let pods = release.pod_uids();
    let ca = release.tls_file("ca.crt");

    release.cluster.log("upgrade the chart");
    release.cluster.sh(&upgrade_command(""));
    release.wait_until_serving(3);
    assert_eq!(release.pod_uids(), pods);
    assert_eq!(release.tls_file("ca.crt"), ca);

    release.cluster.log("reinstall");
    release.cluster.sh(&format!(
        "helm uninstall ids; kubectl wait --for delete pod {NODES} --timeout 5m"
    ));
    release.cluster.sh(&install);
    assert_eq!(release.wait_until_healthy(3), node_ids);
    release.wait_for_worker();
    assert_eq!(release.tls_file("ca.crt"), ca);

    assert_unsafe_upgrades_fail(&release.cluster);
}

#[test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
fn newer_clone_scales_without_restarts_although_a_kept_pod_has_never_joined() {
    let cluster = Cluster::start(Families::Ipv4, Duration::ZERO);
    let mut release = Release::install(cluster, &install_command(""));
    let pods = release.pod_uids();
    let cluster = &release.cluster;
    let [_, recover] = blocks("Scale and upgrade");
    let members = "kubectl exec ids-0 -- highwater member list";
    cluster.sh(&format!(
        "sed --in-place 's/^appVersion: .*/appVersion: 99.0.0/' {CHART}/Chart.yaml"
    ));
    cluster.sh(CREATE_CLAIMS_THAT_NEVER_BIND);
    cluster.sh(&upgrade_command("--set replicas=7"));
    cluster.wait_until(&format!("{members} | grep ids-5 | grep follower"));
    // The Job retries for minutes, so Helm gives up first.
    let scale_down = upgrade_command("--set replicas=5 --timeout 30s");
    cluster.assert_fails(&scale_down, "post-upgrade hooks failed");
    cluster.wait_until("kubectl logs job/ids-prune | grep 'no member has the address ids-3'");

    cluster.sh(&recover.replace("NAMESPACE", "prod"));

    assert!(!cluster.sh(members).contains("ids-5"));
    cluster.sh(&upgrade_command("--set replicas=3"));
    release.wait_until_serving(3);
    assert_eq!(release.pod_uids(), pods, "scaling must not restart a pod");
}

/// Checks the guards that read the cluster, which `helm template` cannot run.
fn assert_unsafe_upgrades_fail(cluster: &Cluster) {
    cluster.sh(&upgrade_command("--no-hooks --set replicas=7"));
    cluster.assert_fails(
        &upgrade_command("--set replicas=3"),
        "would lose the quorum",
    );
    cluster.sh("kubectl annotate secret ids-tls cert-manager.io/certificate-name=ids");
    cluster.assert_fails(&upgrade_command(""), "nothing would renew");
}

/// Kills all pods, which return with new IP addresses.
fn delete_pods(release: &mut Release) {
    release.cluster.log("delete the pods");
    let node_ids = release.wait_until_healthy(3);

    release.cluster.sh(&format!("{KILL_PODS} {NODES}"));

    assert_eq!(release.wait_until_healthy(3), node_ids);
    release.wait_for_worker();
}

fn upgrade_to_both_families(release: &mut Release) {
    release.cluster.log("rolling update");
    release.assert_service_addresses(1);

    let upgrade = upgrade_command("--set image.tag=next,ipv6=true");
    release.cluster.sh(&upgrade);

    release.wait_until_serving(3);
    release.assert_service_addresses(2);
}

fn scale(release: &mut Release) {
    let [scale_up, _] = blocks("Scale and upgrade");
    let pods = release.pod_uids();
    let first = release.wait_until_healthy(3);
    let mut highest = *first.iter().max().unwrap();
    // The second round finds the volumes that the first one left.
    for _ in 0..2 {
        release.cluster.log("scale to 5");
        release.cluster.sh(scale_up);
        let node_ids = release.wait_until_serving(5);
        assert_eq!(node_ids[..3], first);
        assert!(node_ids[3..].iter().all(|id| highest < *id), "{node_ids:?}");
        highest = node_ids.into_iter().max().unwrap();

        release.cluster.log("scale to 3");
        release.cluster.sh(&upgrade_command("--set replicas=3"));
        assert_eq!(release.wait_until_serving(3), first);
    }
    assert_eq!(release.pod_uids(), pods, "scaling must not restart a pod");
}

fn replace_volume(release: &mut Release) {
    release.cluster.log("replace a volume");
    let [replace] = blocks("Replace a lost volume");
    let before = release.wait_until_healthy(3);

    release.cluster.sh(replace);

    let after = release.wait_until_serving(3);
    assert!(before.iter().all(|id| *id < after[1]), "{after:?}");
    assert_eq!(after, [before[0], after[1], before[2]]);
}

fn renew_certificate(release: &mut Release) {
    release.cluster.log("renew the certificate");
    let [renew] = blocks("Choose a certificate");
    let pods = release.pod_uids();
    let ca = release.tls_file("ca.crt");
    let add_names = upgrade_command("--no-hooks --set 'tls.extraNames={ids.test,10.1.2.3}'");
    release.cluster.sh(&add_names);

    release.cluster.sh(renew);

    // With the same CA, the pods and the clients may receive the new Secret in any order.
    assert!(release.tls_file("ca.crt") == ca, "the CA has changed");
    for pod in release.pods() {
        let address = &pod["status"]["podIP"];
        for name in ["ids.test", "10.1.2.3"] {
            release.cluster.wait_until(&format!(
                "curl --fail --cacert ca.crt --connect-to ::{address}: https://{name}:7101/readyz"
            ));
        }
    }
    release.wait_until_serving(3);
    assert_eq!(release.pod_uids(), pods);
}

fn monitor(release: &Release) {
    release.cluster.log("monitor");
    let [enable] = blocks("Monitor");
    release.cluster.sh(DEFINE_SERVICE_MONITOR);
    let is_defined = "kubectl get servicemonitors";
    release.cluster.wait_until(is_defined);

    release.cluster.sh(enable);

    let monitor = release.cluster.get("servicemonitor ids");
    let endpoint = &monitor["spec"]["endpoints"][0];
    let secret = &endpoint["authorization"]["credentials"]["name"];
    let name = &endpoint["tlsConfig"]["serverName"];
    let address = &release.pods()[0]["status"]["podIP"];
    let metrics = release.cluster.sh(&format!(
        r#"token=$(kubectl get secret {secret} --output jsonpath={{.data.token}} | base64 -d)
        curl --fail --cacert ca.crt --connect-to ::{address}: --oauth2-bearer "$token" https://{name}:7101/metrics"#
    ));
    assert!(metrics.contains("highwater_"), "{metrics}");
}

/// Enables backups, and writes 2 of them. The next one exceeds `backup.keep`.
fn back_up(release: &Release) {
    release.cluster.log("back up");
    let [enable] = blocks("Back up");
    release.cluster.sh(CREATE_BACKUP_CLAIM);
    release.cluster.sh(&format!("{enable} --set backup.keep=2"));
    for number in 1..=2 {
        let create = format!("kubectl create job backup-{number} --from cronjob/ids-backup");
        release.cluster.sh(&create);
        release.cluster.wait_until(JOBS_ARE_COMPLETE);
    }
}

/// Loses these volumes, and restores from the remaining ones and the newest scheduled backup.
fn lose_and_restore(release: &mut Release, lost: &[usize]) {
    let cluster = &release.cluster;
    cluster.log(&format!("lose the volumes {lost:?}"));
    let [stop, reset, preview, restore, start, back_up] = blocks("Recover from a lost quorum");
    let names = |prefix: &str| -> String {
        let names = lost.iter().map(|ordinal| format!("{prefix}{ordinal}"));
        names.collect::<Vec<_>>().join(" ")
    };
    cluster.sh(&format!(
        "kubectl delete pvc {} --wait=false; {KILL_PODS} {}",
        names("data-ids-"),
        names("ids-")
    ));
    release.wait_until_running(3);
    release.assert_waits_for_init(lost);

    cluster.log("restore");
    cluster.sh(stop);
    cluster.wait_until("kubectl wait --for condition=Available deploy/ids-backup");
    cluster.sh("kubectl delete pvc data-ids-3 data-ids-4 --ignore-not-found");
    let directory = cluster.sh("mktemp --directory --tmpdir=.");
    let in_directory = |block| cluster.sh(&format!("cd {directory}; exec 2>&1; {block}"));
    let printed = in_directory(reset);
    assert_eq!(printed.matches("is reset").count(), 3, "{printed}");
    let files = cluster.sh("kubectl exec deploy/ids-backup -- ls /backups/ids");
    assert_eq!(files.lines().count(), 2, "{files}");
    let newest = files.lines().max().unwrap();
    for block in [preview, restore] {
        let printed = in_directory(block);
        assert!(printed.contains("ids-2.backup"), "{printed}");
        assert!(printed.contains(newest), "{printed}");
    }
    cluster.sh(start);

    release.wait_until_healthy(3);
    release.cluster.sh(back_up);
    release.cluster.wait_until(JOBS_ARE_COMPLETE);
    release.wait_for_worker();
}

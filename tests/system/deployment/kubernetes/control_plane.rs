//! Installs the chart on a real API server and controller manager. Pods are admitted but never run.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use super::chart::CHART;
use crate::support::namespaces;
use crate::support::node::{Node, wait_until};

/// The programs of the control plane. They have a network namespace to themselves.
const SERVERS: [&str; 3] = [
    "etcd --data-dir etcd --unsafe-no-fsync",
    "kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 \
     --advertise-address 127.0.0.1 --endpoint-reconciler-type none --cert-dir certs \
     --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
     --service-account-issuer https://localhost --service-account-key-file accounts.key \
     --service-account-signing-key-file accounts.key",
    "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
     --service-account-private-key-file accounts.key",
];

const KUBECONFIG: &str = "
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test, namespace: prod}}]
users: [{name: test, user: {token: secret}}]
clusters:
  - name: test
    cluster: {server: 'https://127.0.0.1:6443', certificate-authority: certs/apiserver.crt}
";

/// A command that prints the component of each pod that has the claim `backups`.
const BACKUP_VOLUME_USERS: &str = "kubectl get pods -o 'custom-columns=\
    :.metadata.labels.app\\.kubernetes\\.io/component,:..claimName' | awk '/backups/ {print $1}'";

struct ControlPlane<'a> {
    directory: &'a Path,
    servers: Vec<Node>,
}

impl<'a> ControlPlane<'a> {
    /// Starts the servers, and creates the namespace `prod` with the restricted Pod Security level.
    async fn start(directory: &'a Path) -> Self {
        for (name, text) in [
            ("tokens.csv", "secret,admin,1,system:masters\n"),
            ("kubeconfig", KUBECONFIG),
        ] {
            fs::write(directory.join(name), text).unwrap();
        }
        let servers = Vec::new();
        let mut plane = Self { directory, servers };
        plane.run("ip link set lo up");
        plane.run("openssl genrsa -out accounts.key 2048");
        let [etcd, api_server, controllers] = SERVERS;
        plane.spawn(etcd);
        plane.spawn(api_server);
        plane.wait_for("kubectl get --raw /readyz", "ok").await;
        plane.spawn(controllers);
        plane.run("kubectl create namespace prod");
        plane.run("kubectl label namespace prod pod-security.kubernetes.io/enforce=restricted");
        let account = "kubectl get serviceaccount -o name";
        plane.wait_for(account, "serviceaccount/default").await;
        plane
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.directory);
        command.env("KUBECONFIG", "kubeconfig").env("CHART", CHART);
        command.env("HOME", self.directory);
        command
    }

    fn spawn(&mut self, line: &str) {
        let mut command = tokio::process::Command::from(self.command(&format!("exec {line}")));
        let log = self.directory.join(format!("{}.log", self.servers.len()));
        self.servers
            .push(Node::spawn(command.kill_on_drop(true), &log));
    }

    fn try_run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// Runs a command that must succeed without a warning about Pod Security.
    fn run(&self, line: &str) -> String {
        let output = self.try_run(line);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && !stderr.contains("PodSecurity"),
            "{line}: {stderr}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    async fn wait_for(&self, line: &str, expected: &str) {
        let is_printed = async || self.try_run(line).stdout.trim_ascii() == expected.as_bytes();
        wait_until(&format!("`{line}` prints {expected}"), is_printed).await;
    }

    async fn wait_for_pods(&self, selector: &str, count: usize) {
        let pods = format!("kubectl get pods -l {selector} -o name | wc -l");
        self.wait_for(&pods, &count.to_string()).await;
    }

    fn secret(&self, key: &str) -> String {
        self.run(&format!(
            "kubectl get secret ids-tls -o 'jsonpath={{.data.{key}\\.crt}}'"
        ))
    }
}

#[tokio::test]
#[ignore = "needs Kubernetes: run scripts/test-release"]
async fn chart_is_admitted_scales_and_keeps_its_ca() {
    if !namespaces::enter("-n") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let plane = ControlPlane::start(directory.path()).await;
    let install = "helm install ids $CHART --set image.repository=registry.test/highwater \
        --set podLabels.team=a,tls.extraNames={10.1.2.3},backup.enabled=true,backup.claimName=backups \
        --set backup.schedule=@yearly";
    // The hook would wait for a pod that never runs.
    let upgrade =
        |values| format!("helm upgrade ids $CHART --reuse-values --no-hooks --set {values}");
    let nodes = "team=a,app.kubernetes.io/component=node";

    plane.run(install);
    plane.wait_for_pods(nodes, 3).await;
    let ca = plane.secret("ca");
    let certificate = plane.secret("tls");
    let names = plane.run(&format!(
        "echo {certificate} | base64 -d | openssl x509 -noout -text"
    ));
    assert!(names.contains("IP Address:10.1.2.3"), "{names}");

    plane.run("helm get hooks ids | kubectl create -f -");
    let back_up = "kubectl create job ids-restored --from cronjob/ids-backup";
    plane.run(back_up);
    plane.wait_for_pods("team=a,job-name", 2).await;

    // The backup volume may be ReadWriteOnce, so only one pod may claim it.
    plane.run(&upgrade("maintenance=true"));
    plane.run(&format!("kubectl delete pod -l {nodes}"));
    plane.wait_for_pods(nodes, 3).await;
    plane.wait_for(BACKUP_VOLUME_USERS, "backup-reader").await;
    plane.run(&upgrade("maintenance=false"));
    plane.wait_for(BACKUP_VOLUME_USERS, "").await;
    plane.run(back_up);

    plane.run(&upgrade("replicas=7"));
    plane.wait_for_pods(nodes, 7).await;
    let stderr = String::from_utf8(plane.try_run(&upgrade("replicas=3")).stderr).unwrap();
    assert!(stderr.contains("would lose the quorum"), "{stderr}");
    plane.run(&upgrade("replicas=5"));
    plane.wait_for_pods(nodes, 5).await;

    plane.run(&upgrade("tls.existingSecret=ids-tls"));
    assert_eq!(plane.secret("ca"), ca);
    plane.run("helm uninstall ids");
    let workloads = "kubectl get statefulsets,cronjobs,services -o name";
    assert_eq!(plane.run(workloads), "");
    assert_eq!(plane.run("kubectl get pvc -o name").lines().count(), 7);
    plane.run(install);
    assert_eq!(plane.secret("ca"), ca);

    plane.run("kubectl annotate secret ids-tls cert-manager.io/certificate-name=ids");
    let stderr = String::from_utf8(plane.try_run(&upgrade("replicas=3")).stderr).unwrap();
    assert!(stderr.contains("nothing would renew"), "{stderr}");
}

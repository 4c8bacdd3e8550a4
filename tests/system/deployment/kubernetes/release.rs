//! Takes the roles of Helm, the `StatefulSet` controller and the cluster's DNS for one release.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use highwater::client::{Client, ClientBuilder};
use highwater::wire::MemberRole;
use rustix::process::Signal;
use serde_json::json;

use super::chart::Manifests;
use super::pod::{Machine, Pod, list, shell, text};
use crate::support::node::{run_to_exit, wait_until};

const VALUES: &str = "clusterDomain=cluster.test,drainDelaySeconds=1,\
    backup.enabled=true,backup.claimName=backups,backup.keep=2";
const DOMAIN: &str = "prod.svc.cluster.test";

pub(super) struct Release {
    pub(super) machine: Machine,
    manifests: Manifests,
    /// The `StatefulSet`'s pods, by ordinal.
    pub(super) pods: BTreeMap<u64, Pod>,
}

impl Release {
    /// Renders the chart and creates the Secrets, but no pods.
    pub(super) fn install(directory: &Path) -> Self {
        let machine = Machine::new(directory);
        let manifests = Manifests::render(&[VALUES]);
        let mut script = format!(
            "mkdir secrets/ids-auth secrets/ids-tls secrets/ids-backup
            '{}' token generate --out secrets/ids-auth/admin.token
            head -c 32 /dev/urandom | base64 > secrets/ids-auth/cluster.secret\n",
            env!("CARGO_BIN_EXE_highwater")
        );
        let secret = manifests.get("Secret");
        for (key, value) in secret["data"].as_object().unwrap() {
            let name = text(&secret["metadata"]["name"]);
            writeln!(script, "echo {value} | base64 -d > secrets/{name}/{key}").unwrap();
        }
        shell(directory, &script);
        Self {
            machine,
            manifests,
            pods: BTreeMap::new(),
        }
    }

    /// Returns a client builder with the admin token and the CA certificate, but no nodes.
    pub(super) fn client(&self) -> ClientBuilder {
        let secrets = self.machine.directory.join("secrets");
        let client = Client::builder().token_file(secrets.join("ids-auth/admin.token"));
        client.ca_certificate(secrets.join("ids-tls/ca.crt"))
    }

    /// Returns a pod's DNS name, which the headless Service provides.
    fn host(&self, ordinal: u64) -> String {
        let name = &self.manifests.get("StatefulSet")["spec"]["serviceName"];
        let service = self
            .manifests
            .all("Service")
            .find(|it| it["metadata"]["name"] == *name);
        let spec = &service.unwrap()["spec"];
        assert!(spec["clusterIP"] == "None" && spec["publishNotReadyAddresses"] == true);
        format!("ids-{ordinal}.{}.{DOMAIN}", text(name))
    }

    pub(super) fn urls(&self) -> Vec<String> {
        let url = |ordinal: &u64| format!("https://{}:7101", self.host(*ordinal));
        self.pods.keys().map(url).collect()
    }

    fn replicas(&self) -> u64 {
        self.manifests.get("StatefulSet")["spec"]["replicas"]
            .as_u64()
            .unwrap()
    }

    /// Publishes the name of each pod, and the client Service's name for all of them.
    fn write_hosts(&self) {
        let mut hosts = String::new();
        for (ordinal, pod) in &self.pods {
            writeln!(
                hosts,
                "{} {} ids.{DOMAIN}",
                pod.address,
                self.host(*ordinal)
            )
            .unwrap();
        }
        fs::write(self.machine.directory.join("hosts"), hosts).unwrap();
    }

    /// Creates and starts a pod. Its name resolves only after it is live, as DNS lags behind.
    pub(super) async fn create_pod(&mut self, ordinal: u64) {
        let name = format!("ids-{ordinal}");
        let mut template = self.manifests.template("StatefulSet").clone();
        for claim in list(&self.manifests.get("StatefulSet")["spec"]["volumeClaimTemplates"]) {
            let volume = text(&claim["metadata"]["name"]);
            let claim = json!({"claimName": format!("{volume}-{name}")});
            let volumes = template["spec"]["volumes"].as_array_mut().unwrap();
            volumes.push(json!({"name": volume, "persistentVolumeClaim": claim}));
        }
        let mut pod = self.machine.create_pod(&name, &template);
        wait_until("the pod is live", async || {
            pod.keep_running();
            pod.passes("startupProbe").await && pod.passes("livenessProbe").await
        })
        .await;
        self.pods.insert(ordinal, pod);
        self.write_hosts();
    }

    pub(super) async fn create_missing_pods(&mut self) {
        for ordinal in 0..self.replicas() {
            if !self.pods.contains_key(&ordinal) {
                self.create_pod(ordinal).await;
            }
        }
    }

    /// Sends a signal to these pods, and removes them once they have exited.
    pub(super) async fn delete_pods(&mut self, ordinals: &[u64], signal: Signal) {
        self.signal_pods(ordinals, signal);
        self.wait_until_deleted(ordinals).await;
    }

    fn signal_pods(&self, ordinals: &[u64], signal: Signal) {
        for ordinal in ordinals {
            self.pods[ordinal].process.as_ref().unwrap().signal(signal);
        }
    }

    async fn wait_until_deleted(&mut self, ordinals: &[u64]) {
        for ordinal in ordinals {
            let mut pod = self.pods.remove(ordinal).unwrap();
            pod.process.as_mut().unwrap().wait_for_exit().await;
        }
        self.write_hosts();
    }

    /// Kills these pods, deletes their volumes, and starts them again.
    pub(super) async fn lose_volumes(&mut self, ordinals: &[u64]) {
        self.delete_pods(ordinals, Signal::KILL).await;
        for ordinal in ordinals {
            let claim = format!("claims/data-ids-{ordinal}");
            fs::remove_dir_all(self.machine.directory.join(claim)).unwrap();
        }
        self.create_missing_pods().await;
    }

    /// Renders the chart with another value, and replaces all pods together.
    pub(super) async fn recreate_pods(&mut self, value: &str) {
        self.manifests = Manifests::render(&[VALUES, "tls.existingSecret=ids-tls", value]);
        let all: Vec<_> = self.pods.keys().copied().collect();
        self.delete_pods(&all, Signal::TERM).await;
        self.create_missing_pods().await;
    }

    /// Upgrades to another number of replicas. The hook runs while pods are starting or draining.
    pub(super) async fn scale(&mut self, replicas: u64) {
        let value = format!("replicas={replicas}");
        let manifests = Manifests::render(&[VALUES, "tls.existingSecret=ids-tls", &value]);
        let old = self.manifests.template("StatefulSet");
        let new = manifests.template("StatefulSet");
        assert_eq!(old, new, "scaling must not restart any pod");
        let surplus: Vec<_> = (replicas..self.replicas()).collect();
        self.manifests = manifests;
        self.signal_pods(&surplus, Signal::TERM);
        self.create_missing_pods().await;
        self.wait_until_job_succeeds("Job").await;
        self.wait_until_deleted(&surplus).await;
    }

    /// Creates the pod of the `Deployment` with this name.
    pub(super) fn create_deployment_pod(&mut self, name: &str) -> Pod {
        assert_eq!(self.manifests.get("Deployment")["metadata"]["name"], name);
        let template = self.manifests.template("Deployment");
        self.machine.create_pod(name, template)
    }

    /// Runs the `Job` or the `CronJob`, and retries it up to its `backoffLimit`.
    pub(super) async fn wait_until_job_succeeds(&mut self, kind: &'static str) {
        let spec = &self.manifests.get(kind)["spec"];
        let spec = spec.pointer("/jobTemplate/spec").unwrap_or(spec);
        for _ in 0..=spec["backoffLimit"].as_u64().unwrap() {
            let pod = self
                .machine
                .create_pod("job", self.manifests.template(kind));
            let output = run_to_exit(pod.command()).await;
            if output.status.success() {
                return;
            }
            eprintln!("a pod of the {kind} failed: {output:?}");
        }
        panic!("the {kind} reached its backoff limit");
    }

    /// Waits until every pod is a ready voter and there is no other member. Returns the pods' node
    /// ids, by ordinal.
    pub(super) async fn wait_until_healthy(&mut self) -> Vec<u64> {
        let client = self.client().nodes(self.urls()).build().unwrap();
        let peers: Vec<_> = (0..self.replicas())
            .map(|it| format!("{}:7201", self.host(it)))
            .collect();
        let mut ids = Vec::new();
        wait_until("the pods are the voters", async || {
            self.pods.values_mut().for_each(Pod::keep_running);
            for pod in self.pods.values() {
                if !pod.passes("readinessProbe").await {
                    return false;
                }
            }
            let Ok(mut cluster) = client.cluster().await else {
                return false;
            };
            cluster.members.sort_by(|a, b| a.peer.cmp(&b.peer));
            let members = || cluster.members.iter();
            ids = members().map(|member| member.id).collect();
            members().map(|member| &member.peer).eq(&peers)
                && members().all(|it| it.role != MemberRole::Learner && it.reachable == Some(true))
        })
        .await;
        ids
    }
}

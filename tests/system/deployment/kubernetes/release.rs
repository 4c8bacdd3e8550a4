//! Test helper for the release `ids` and its worker. It takes its commands from the manual.

use highwater::wire::{ClusterBody, MemberRole};
use serde_json::Value;

use super::cluster::{Cluster, IMAGE, wait_for};
use crate::support::examples::read_section;
use crate::support::manual::code_blocks;

/// The chart's path, as the page writes it.
pub(super) const CHART: &str = "cluster/deploy/helm/highwater";
pub(super) const NODES: &str = "-l app.kubernetes.io/instance=ids,app.kubernetes.io/component=node";

const SAVE_CA: &str =
    r"kubectl get secret ids-tls --output 'jsonpath={.data.ca\.crt}' | base64 -d >ca.crt";

/// The number of new ids that show that the worker is served. Some of them come from new clients.
const PROGRESS_IDS: usize = 20;

/// Returns the shell blocks under a heading of the Kubernetes page, which must have `N` of them.
pub(super) fn blocks<const N: usize>(heading: &str) -> [&'static str; N] {
    let section = read_section("docs/operate/kubernetes.md", heading);
    let blocks = code_blocks(section, "bash").into_iter().map(str::trim);
    blocks.collect::<Vec<_>>().try_into().unwrap()
}

/// Returns the page's `helm install` for a cluster with one machine, with more options.
pub(super) fn install_command(options: &str) -> String {
    let [_, _, install, _, _] = blocks("Install");
    format!("{install} --set antiAffinity=preferred {options}")
}

/// Returns a command that upgrades the release with these options.
pub(super) fn upgrade_command(options: &str) -> String {
    format!("helm upgrade ids {CHART} --reuse-values {options}")
}

pub(super) struct Release {
    pub(super) cluster: Cluster,
    /// The number of lines in the worker's log that have been checked.
    checked_lines: usize,
}

impl Release {
    /// Follows the page's installation with this `helm install`, and starts the worker. Saves the
    /// CA certificate as `ca.crt`.
    pub(super) fn install(cluster: Cluster, install: &str) -> Self {
        cluster.log("install");
        let [build, create_secret, _, init, create_sequence] = blocks("Install");
        assert!(build.ends_with(&format!("podman push {IMAGE}")), "{build}");
        let mut release = Self {
            cluster,
            checked_lines: 0,
        };
        release.cluster.sh(create_secret);
        release.cluster.sh(install);
        release.cluster.sh(SAVE_CA);
        release.wait_until_running(3);
        release.assert_waits_for_init(&[0, 1, 2]);
        release.cluster.sh(init);
        release.cluster.sh(create_sequence);
        release.cluster.sh(r#"
            cd "$CHECKOUT"
            kubectl create configmap client --from-file clients/python/highwater
            cd tests/system/deployment/kubernetes
            kubectl create configmap worker --from-file worker.py
            kubectl create --filename worker.yaml"#);
        let has_started =
            "kubectl get pod worker --output jsonpath={.status.phase} | grep -v Pending";
        release.cluster.wait_until(has_started);
        release.wait_until_serving(3);
        release
    }

    pub(super) fn pods(&self) -> Vec<Value> {
        let pods = self.cluster.get(&format!("pods {NODES}"));
        pods["items"].as_array().unwrap().clone()
    }

    /// Returns the unique ids of the nodes' pods, which change when a pod is replaced.
    pub(super) fn pod_uids(&self) -> Vec<Value> {
        let pods = self.pods().into_iter();
        pods.map(|pod| pod["metadata"]["uid"].clone()).collect()
    }

    /// Returns a file of the Secret `ids-tls`.
    pub(super) fn tls_file(&self, name: &str) -> Value {
        self.cluster.get("secret ids-tls")["data"][name].clone()
    }

    /// Waits until there are exactly `count` pods, and all run the latest template.
    pub(super) fn wait_until_running(&self, count: usize) {
        wait_for(|| {
            let set = self.cluster.get("statefulset ids");
            if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
                return Err("the controller has not seen the StatefulSet".to_owned());
            }
            let pods = self.pods();
            if pods.len() != count {
                return Err(format!("{} of {count} pods exist", pods.len()));
            }
            for pod in pods {
                let metadata = &pod["metadata"];
                let revision = &metadata["labels"]["controller-revision-hash"];
                let is_current = *revision == set["status"]["updateRevision"];
                let is_deleted = !metadata["deletionTimestamp"].is_null();
                if !is_current || is_deleted || pod["status"]["phase"] != "Running" {
                    return Err(format!("{} is not running yet", metadata["name"]));
                }
            }
            Ok(())
        });
    }

    /// Asserts that these pods, whose volumes are empty, are not ready and form no cluster.
    pub(super) fn assert_waits_for_init(&self, ordinals: &[usize]) {
        for ordinal in ordinals {
            // The startup probe has passed, so Kubernetes does not restart the waiting node.
            self.cluster.wait_until(&format!(
                "kubectl get pod ids-{ordinal} --output 'jsonpath={{..started}}' | grep true"
            ));
        }
        let create = "kubectl exec ids-0 -- highwater sequence create albums --timeout 2s";
        let output = self.cluster.output(create);
        assert!(matches!(output.status.code(), Some(7 | 8)), "{output:?}");
        let pods = self.pods();
        for &ordinal in ordinals {
            assert_eq!(
                pods[ordinal]["status"]["containerStatuses"][0]["ready"],
                false
            );
        }
    }

    /// Waits until `count` pods are ready voters and there is no other member. Returns their node
    /// ids, by ordinal.
    pub(super) fn wait_until_healthy(&self, count: usize) -> Vec<u64> {
        self.wait_until_running(count);
        let ready = format!("kubectl wait --for condition=Ready pod {NODES}");
        self.cluster.wait_until(&ready);
        let peer = |ordinal| format!("ids-{ordinal}.ids-nodes.prod.svc.cluster.local:7201");
        let peers: Vec<_> = (0..count).map(peer).collect();
        wait_for(|| {
            let status = "kubectl exec ids-0 -- highwater status --json";
            let output = self.cluster.output(status);
            let status: ClusterBody = serde_json::from_slice(&output.stdout)
                .map_err(|error| format!("{error}: {output:?}"))?;
            let mut members = status.members;
            members.sort_by(|a, b| a.peer.cmp(&b.peer));
            if !members.iter().map(|member| &member.peer).eq(&peers) {
                return Err(format!("the members are not the pods: {members:?}"));
            }
            for member in &members {
                if member.role == MemberRole::Learner || member.reachable != Some(true) {
                    return Err(format!("not an available voter: {member:?}"));
                }
            }
            Ok(members.iter().map(|member| member.id).collect())
        })
    }

    /// Waits until the cluster is healthy and the worker receives ids. Asserts that none of its
    /// leases has failed since the last check. Returns the node ids, by ordinal.
    pub(super) fn wait_until_serving(&mut self, count: usize) -> Vec<u64> {
        let node_ids = self.wait_until_healthy(count);
        let lines = self.wait_for_worker();
        let failures: Vec<_> = lines.iter().filter(|line| !is_id(line)).collect();
        assert!(failures.is_empty(), "{failures:#?}");
        node_ids
    }

    /// Waits until the worker has received more ids. Returns its lines since the last check.
    pub(super) fn wait_for_worker(&mut self) -> Vec<String> {
        let before = self.worker_log().len();
        let mut lines = wait_for(|| {
            let lines = self.worker_log();
            let ids = lines.iter().skip(before).filter(|line| is_id(line));
            if ids.count() < PROGRESS_IDS {
                return Err(format!("the worker is stalled at {:?}", lines.last()));
            }
            Ok(lines)
        });
        let new = lines.split_off(self.checked_lines);
        self.checked_lines += new.len();
        new
    }

    /// Returns the worker's log. Asserts that it runs, because it exits if an id repeats.
    fn worker_log(&self) -> Vec<String> {
        let phase = self.cluster.get("pod worker")["status"]["phase"].clone();
        let log = self.cluster.sh("kubectl logs worker");
        let lines: Vec<_> = log.lines().map(str::to_owned).collect();
        assert_eq!(phase, "Running", "the worker exited: {:?}", lines.last());
        lines
    }

    /// Asserts that each of the Service's `count` addresses leads to a ready node.
    pub(super) fn assert_service_addresses(&self, count: usize) {
        let service = self.cluster.get("service ids");
        let addresses = service["spec"]["clusterIPs"].as_array().unwrap();
        assert_eq!(addresses.len(), count, "{addresses:?}");
        for address in addresses {
            self.cluster.wait_until(&format!(
                "curl --fail --cacert ca.crt --resolve ids:7101:{address} https://ids:7101/readyz"
            ));
        }
    }
}

fn is_id(line: &str) -> bool {
    line.parse::<u64>().is_ok()
}

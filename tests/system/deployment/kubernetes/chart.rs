//! Renders the chart, and tests its options.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/deploy/helm/highwater");
const BACKUP: &str = "backup.enabled=true,backup.claimName=backups";

/// Runs a helm command on the chart. Each of `values` is an argument for `--set`.
fn helm(command: &[&str], values: &[&str]) -> Output {
    let mut helm = Command::new("helm");
    helm.args(command).args([CHART, "--namespace", "prod"]);
    for value in ["image.repository=registry.test/highwater"]
        .iter()
        .chain(values)
    {
        helm.args(["--set", value]);
    }
    helm.output().expect("helm is installed")
}

/// The objects of the release `ids` in the namespace `prod`.
struct Manifests(Vec<Value>);

impl Manifests {
    fn render(values: &[&str]) -> Self {
        let output = helm(&["template", "ids"], values);
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let documents = text.split("\n---\n");
        Self(
            documents
                .map(|text| serde_saphyr::from_str(text).unwrap())
                .collect(),
        )
    }

    fn all(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |object| object["kind"] == kind)
    }

    /// Returns the first object of a kind.
    fn get(&self, kind: &'static str) -> &Value {
        self.all(kind).next().expect(kind)
    }

    /// Returns the pod template of the first workload of a kind.
    fn template(&self, kind: &'static str) -> &Value {
        let spec = &self.get(kind)["spec"];
        let nested = spec.pointer("/jobTemplate/spec/template");
        nested.unwrap_or(&spec["template"])
    }
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn each_option_passes_lint_and_reaches_its_manifest() {
    let pod = |path: &str| ("StatefulSet", format!("/spec/template/spec/{path}"));
    let at = |kind, path: &str| (kind, path.to_owned());
    let claim = |path| {
        at(
            "StatefulSet",
            &format!("/spec/volumeClaimTemplates/0/spec/{path}"),
        )
    };
    let job = |path| {
        at(
            "CronJob",
            &format!("/spec/jobTemplate/spec/template/spec/{path}"),
        )
    };
    let image = format!("registry.test/highwater:{}", env!("CARGO_PKG_VERSION"));
    let preferred =
        "affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/weight";
    #[rustfmt::skip]
    let cases = [
        ("replicas=3", pod("containers/0/image"), json!(image)),
        ("replicas=7", at("StatefulSet", "/spec/replicas"), json!(7)),
        ("image.tag=v1", pod("containers/0/image"), json!("registry.test/highwater:v1")),
        ("image.pullPolicy=Always", pod("containers/0/imagePullPolicy"), json!("Always")),
        ("image.pullSecrets={a}", job("imagePullSecrets/0/name"), json!("a")),
        ("authSecret=a", pod("volumes/1/secret/secretName"), json!("a")),
        ("tls.existingSecret=a", pod("volumes/0/secret/secretName"), json!("a")),
        ("tls.issuerRef.name=a", at("Certificate", "/spec/secretName"), json!("ids-tls")),
        ("tls.issuerRef.name=a,tls.extraNames={a.test}", at("Certificate", "/spec/dnsNames/6"), json!("a.test")),
        ("tls.issuerRef.name=a,tls.extraNames={::1,10.0.0.1}", at("Certificate", "/spec/ipAddresses"), json!(["::1", "10.0.0.1"])),
        ("userId=1000650000", job("securityContext/runAsUser"), json!(1_000_650_000)),
        ("podLabels.a=b", at("Job", "/spec/template/metadata/labels/a"), json!("b")),
        ("storage.size=5Gi", claim("resources/requests/storage"), json!("5Gi")),
        ("storage.className=a", claim("storageClassName"), json!("a")),
        ("ipv6=false", pod("containers/0/args/3"), json!("--listen=0.0.0.0:7101")),
        ("ipv6=true", pod("containers/0/args/4"), json!("--peer-listen=[::]:7201")),
        ("clusterDomain=a.test", pod("containers/0/args/5"), json!("--advertise=$(POD_NAME).ids-nodes.prod.svc.a.test:7101")),
        ("drainDelaySeconds=60", pod("terminationGracePeriodSeconds"), json!(90)),
        ("extraArgs={--auto-create}", pod("containers/0/args/12"), json!("--auto-create")),
        ("extraArgs={--flag,,--next}", pod("containers/0/args/13"), json!("")),
        ("maintenance=true", pod("containers/0/command/0"), json!("sleep")),
        ("service.type=NodePort", at("Service", "/spec/type"), json!("NodePort")),
        ("service.annotations.a=b", at("Service", "/metadata/annotations/a"), json!("b")),
        ("antiAffinity=preferred", pod(preferred), json!(100)),
        ("resources.limits.memory=1Gi", pod("containers/0/resources/limits/memory"), json!("1Gi")),
        ("nodeSelector.a=b", pod("nodeSelector/a"), json!("b")),
        ("tolerations[0].key=a", pod("tolerations/0/key"), json!("a")),
        ("priorityClassName=a", pod("priorityClassName"), json!("a")),
        ("podAnnotations.a=b", at("StatefulSet", "/spec/template/metadata/annotations/a"), json!("b")),
        ("serviceMonitor.labels.a=b", at("ServiceMonitor", "/metadata/labels/a"), json!("b")),
        ("serviceMonitor.interval=1m", at("ServiceMonitor", "/spec/endpoints/0/interval"), json!("1m")),
        ("serviceMonitor.tokenSecret=a", at("ServiceMonitor", "/spec/endpoints/0/authorization/credentials/name"), json!("a")),
        ("backup.tokenSecret=a", job("volumes/2/secret/secretName"), json!("a")),
        ("backup.schedule=@daily", at("CronJob", "/spec/schedule"), json!("@daily")),
    ];
    let defaults = helm(&["lint", "--strict"], &[]);
    assert!(defaults.status.success(), "{defaults:?}");

    for (option, (kind, path), expected) in cases {
        // Generating a certificate is slow, so only the run above does it.
        let tls = if option.starts_with("tls.") {
            "replicas=3"
        } else {
            "tls.existingSecret=t"
        };
        let values = [BACKUP, "serviceMonitor.enabled=true", tls, option];

        let lint = helm(&["lint", "--strict"], &values);
        let manifests = Manifests::render(&values);

        assert!(lint.status.success(), "{option}: {lint:?}");
        assert_eq!(
            manifests.get(kind).pointer(&path),
            Some(&expected),
            "{option}"
        );
        assert_eq!(manifests.all("Secret").count(), 0, "{option}");
    }
}

/// Returns the dotted names of the lists in a map of values.
fn list_names(values: &Value, prefix: &str) -> Vec<String> {
    let entries = values.as_object().into_iter().flatten();
    entries
        .flat_map(|(key, value)| match value {
            Value::Array(_) => vec![format!("{prefix}{key}")],
            _ => list_names(value, &format!("{prefix}{key}.")),
        })
        .collect()
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn empty_braces_and_null_clear_every_list() {
    let defaults = fs::read_to_string(format!("{CHART}/values.yaml")).unwrap();
    let names = list_names(&serde_saphyr::from_str(&defaults).unwrap(), "");
    assert!(names.iter().any(|name| name == "tls.extraNames"));
    let issuer = "tls.issuerRef.name=a";
    let expected = Manifests::render(&[BACKUP, issuer]);

    for name in names {
        for value in [format!("{name}={{}}"), format!("{name}=null")] {
            let manifests = Manifests::render(&[BACKUP, issuer, &value]);

            assert_eq!(manifests.0, expected.0, "{value}");
        }
    }
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn null_is_rejected_unless_it_has_a_safe_meaning() {
    let base = "serviceMonitor.enabled=true,tls.existingSecret=t";
    // Kubernetes or the chart has a default for each, or the value is unused.
    let harmless = "image.tag image.pullPolicy authSecret storage.className ipv6 service.type \
        resources userId podLabels serviceMonitor.interval serviceMonitor.labels backup.keep \
        backup.schedule";
    for name in harmless.split_whitespace() {
        Manifests::render(&[base, &format!("{name}=null")]);
    }

    let required = "backup.keep backup.schedule image.repository replicas storage.size \
        clusterDomain drainDelaySeconds maintenance antiAffinity";
    for name in required.split_whitespace() {
        for value in [format!("{name}=null"), format!("{name}=")] {
            let output = helm(&["template", "ids"], &[base, BACKUP, &value]);

            let error = String::from_utf8(output.stderr).unwrap();
            let key = name.rsplit('.').next().unwrap();
            assert!(!output.status.success(), "{value}");
            assert!(error.contains(key), "{value}: {error}");
        }
    }
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn invalid_values_are_rejected() {
    for (name, value, problem) in [
        ("ids", "replicas=4", "replicas"),
        ("ids", "replicaCount=5", "replicaCount"),
        ("ids", "image.repository=", "repository"),
        ("ids", "enabled=no", "enabled"),
        ("ids", "enabled=false", "condition: highwater.enabled"),
        ("ids", "backup.keep=0", "keep"),
        ("ids", "backup.enabled=true", "backup.claimName is required"),
        (
            "ids",
            "tls.existingSecret=a,tls.issuerRef.name=b",
            "set only one",
        ),
        ("my.ids", "replicas=3", "the release name must"),
    ] {
        let output = helm(&["template", name], &[value]);

        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && error.contains(problem),
            "{value}: {error}"
        );
    }
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn selectors_match_the_nodes_but_not_the_jobs() {
    let manifests = Manifests::render(&[BACKUP, "serviceMonitor.enabled=true"]);
    let matches = |selector: &Value, object: &Value| {
        let mut labels = selector.as_object().unwrap().iter();
        labels.all(|(key, value)| object["metadata"]["labels"][key] == *value)
    };
    let selector = |kind| &manifests.get(kind)["spec"]["selector"]["matchLabels"];
    let services = manifests
        .all("Service")
        .map(|service| &service["spec"]["selector"]);

    for selector in services.chain(["StatefulSet", "PodDisruptionBudget"].map(selector)) {
        let selected = ["StatefulSet", "Job", "CronJob"]
            .map(|kind| matches(selector, manifests.template(kind)));
        assert_eq!(selected, [true, false, false], "{selector}");
    }
    let scraped = manifests
        .all("Service")
        .filter(|service| matches(selector("ServiceMonitor"), service));
    let scraped: Vec<_> = scraped
        .map(|service| &service["metadata"]["name"])
        .collect();
    assert_eq!(scraped, ["ids-nodes"]);
}

#[test]
#[ignore = "needs helm: run scripts/test-release"]
fn parent_chart_switches_the_subchart_with_a_condition() {
    let parent = tempfile::tempdir().unwrap();
    let definition = "apiVersion: v2\nname: shop\nversion: 1.0.0\ndependencies:\n\
        - {name: highwater, version: '*', condition: highwater.enabled}\n";
    fs::write(parent.path().join("Chart.yaml"), definition).unwrap();
    let charts = parent.path().join("charts");
    let packaged = helm_in(
        parent.path(),
        &["package", CHART, "-d", charts.to_str().unwrap()],
    );
    assert!(packaged.status.success(), "{packaged:?}");

    for (values, is_installed) in [
        ("highwater.image.repository=a", true),
        ("highwater.image.repository=a,highwater.enabled=true", true),
        ("highwater.enabled=false", false),
    ] {
        let output = helm_in(parent.path(), &["template", "ids", ".", "--set", values]);

        assert!(output.status.success(), "{values}: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text.contains("kind: StatefulSet"), is_installed, "{values}");
        assert_eq!(text.trim().is_empty(), !is_installed, "{values}");
    }
}

fn helm_in(directory: &Path, arguments: &[&str]) -> Output {
    let mut helm = Command::new("helm");
    let output = helm.args(arguments).current_dir(directory).output();
    output.expect("helm is installed")
}

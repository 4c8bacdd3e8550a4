//! Checks of the Compose file and the Containerfile that need no container engine.

use serde_json::Value;

const COMPOSE_FILE: &str = include_str!("../../../cluster/deploy/compose.yaml");
const CONTAINERFILE: &str = include_str!("../../../cluster/deploy/Containerfile");

#[test]
fn one_service_builds_the_image_for_all() {
    let described: Value = serde_saphyr::from_str(COMPOSE_FILE).unwrap();
    let services = described["services"].as_object().unwrap();
    let builders = services.iter().filter(|(_, it)| !it["build"].is_null());
    let builders: Vec<_> = builders.map(|(name, _)| name).collect();

    assert_eq!(builders, ["keys"]);
    for (name, service) in services {
        assert_eq!(service["image"], services["keys"]["image"], "{name}");
        assert_eq!(service["pull_policy"], "never", "{name}");
        let waits_for_image = service["depends_on"]["keys"].is_object();
        assert!(name == "keys" || waits_for_image, "{name}");
    }
}

#[test]
fn containerfile_compiles_with_the_supported_rust() {
    let image = concat!("/rust:", env!("CARGO_PKG_RUST_VERSION"), "-");
    assert!(CONTAINERFILE.contains(image), "{image}");
}

#[test]
fn build_context_excludes_only_ignored_paths() {
    let ignored = concat!(".git\n**/target\n", include_str!("../../../.gitignore"));
    for path in include_str!("../../../.dockerignore").lines() {
        let matches = |line: &str| line.trim_start_matches('/') == path;
        assert!(ignored.lines().any(matches), "{path}");
    }
}

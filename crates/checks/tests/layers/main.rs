//! Checks the import rules inside the root package and the crates of the server, the client and the
//! shards. Cargo enforces the order of the crates.
//!
//! Files are read as tokens, so comments and strings are ignored. Test code, `lib.rs` and `main.rs`
//! may import anything.
//!
//! Each row of a table has a layer's name, its modules, and what it may import:
//!
//! - A module includes its submodules, except those that have their own row.
//! - A path that starts with `::` is in another crate. Crates without a row are unrestricted.
//! - An import names a layer in an earlier row, which rules out cycles. It includes the layers
//!   nested in that name: `consensus` includes `consensus::peer`.
//! - An import may instead name one type, such as `consensus::Consensus`, from any row.
#![expect(clippy::unwrap_used, reason = "a broken checkout should stop the test")]

mod source;

use std::collections::BTreeMap;

/// The layers of the server crate, lowest first.
///
/// `cross_site` is the only module below the front ends that uses an HTTP crate, because the
/// configuration holds the allowed origins. The row `frontend` may import nothing, so a new front
/// end needs its own row.
const SERVER: &str = "
http_crates     | ::axum ::http ::http_body ::http_body_util ::hyper ::hyper_util ::tower_service |
client          | ::highwater_client |
injected_bugs   | injected_bugs      |
table           | table              | injected_bugs
cross_site      | cross_site         | http_crates
config          | config types       | table cross_site
shared          | codec formats host panic_guard security tasks telemetry | table config
store           | store              | injected_bugs table config shared
consensus::peer | consensus::peer    | injected_bugs table config shared store
consensus       | consensus          | injected_bugs table config shared store consensus::peer
batcher         | batcher            | injected_bugs table config shared store consensus
service         | service            | injected_bugs table config shared store consensus batcher
frontend::net   | frontend::net      | http_crates table config shared service
frontend::http  | frontend::http     | http_crates table cross_site config shared store consensus service frontend::net
frontend::session | frontend::session frontend::sql | table config shared service frontend::net
frontend::redis | frontend::redis    | table config frontend::session
frontend::mysql | frontend::mysql    | table config frontend::session
frontend::postgres | frontend::postgres | table config frontend::session
frontend::segment | frontend::segment | http_crates table cross_site config frontend::net frontend::session
frontend        | frontend           |
node            | node offline       | http_crates client table cross_site config shared store consensus batcher service frontend
fuzzing         | fuzzing            | shared store consensus frontend
";

/// The layers inside `consensus`, lowest first. `below` and `above` are the rest of the server crate.
const CONSENSUS: &str = "
below         | codec config cross_site formats host injected_bugs panic_guard security store table tasks telemetry types |
peer          | consensus::peer consensus::latency consensus::pipeline | below
handle        | consensus::handle consensus::connectivity consensus::replication | below peer
forward       | consensus::forward                          | below peer handle
checks        | consensus::dns_check consensus::tls_check   | below peer handle
sentinels     | consensus::sentinels                        | below peer handle
retention     | consensus::retention consensus::raft_config | below peer handle
bootstrap     | consensus::bootstrap                        | below peer handle
read          | consensus::read                             | below peer handle
history       | consensus::history                          | below peer handle read
election      | consensus::election                         | below peer handle history
cached        | consensus::cached                           | below peer handle read
monitor       | consensus::monitor                          | below peer handle read
leadership    | consensus::leadership                       | below peer handle forward read
feature_level | consensus::feature_level                    | below peer handle forward read
membership    | consensus::membership                       | below peer handle forward bootstrap read monitor leadership
clock         | consensus::clock                            | below peer handle
proposer      | consensus::proposer                         | below peer handle cached leadership clock consensus::Consensus
inbound       | consensus::inbound                          | below peer handle election read history cached monitor sentinels leadership feature_level membership consensus::Consensus
above         | consensus batcher service frontend node offline fuzzing | below peer handle forward checks sentinels retention bootstrap election read history cached monitor leadership feature_level membership clock proposer inbound
";

/// The layers inside `store`, lowest first. `below` and `above` are the rest of the server crate.
const STORE: &str = "
below         | codec config cross_site formats host injected_bugs panic_guard security table tasks telemetry types |
bytes         | store::disk::digest store::disk::frame store::db::record store::snapshot::error | below
error         | store::error store::failure          | below bytes
disk          | store::disk                          | below bytes error
io_hook       | store::io_hook store::io_timer       | below
db            | store::db                            | below bytes error disk io_hook
snapshot_file | store::snapshot::current store::snapshot::file store::snapshot::format store::snapshot::header | below bytes error disk
watch         | store::directory_watch               | below error disk snapshot_file
log           | store::log                           | below bytes error disk io_hook db snapshot_file
health        | store::health store::probe           | below error disk io_hook db log
snapshot      | store::snapshot                      | below bytes error disk snapshot_file log
state_machine | store::state_machine                 | below error snapshot_file log snapshot
recovery      | store::recovery store::init          | below bytes error disk io_hook db snapshot_file log state_machine
inspect       | store::inspect                       | below bytes error disk io_hook db snapshot_file log recovery
backup        | store::backup                        | below bytes error disk io_hook db snapshot_file log state_machine recovery inspect
above         | store consensus batcher service frontend node offline fuzzing | below bytes error disk io_hook db health snapshot_file watch log snapshot state_machine recovery inspect backup
";

/// The layers of the client crate, lowest first. Its header gives the reason for the imports of
/// `Client`.
const CLIENT: &str = "
types           | types           |
net::base       | net::credentials net::resolver net::send_error | types
net::connector  | net::connector  | types net::base
net::pools      | net::connections net::fake | types net::base net::connector
net             | net             | types net::base net::pools
attempt::parts  | attempt::hedging attempt::last_error attempt::request attempt::response | types net
attempt         | attempt         | types net attempt::parts client::Client
cluster         | cluster         | types net attempt client::Client
call            | call            | types net attempt cluster client::Client client::state::Shared
api             | api             | types net attempt cluster call client::Client
sequence        | sequence        | types attempt cluster api client::Client
client          | client          | types net attempt cluster call api sequence
";

/// The layers of the root package, lowest first.
const ROOT: &str = "
history                | ::highwater_history                |
harness                | ::highwater_harness                |
server::cross_site     | ::highwater_server::cross_site     |
server::agent_requests | ::highwater_server::agent_requests |
server                 | ::highwater_server                 |
import                 | ::highwater_import                 |
shards                 | ::highwater_shards                 |
agent                  | agent                              | server::cross_site server::agent_requests
bench                  | bench                              | history
cli                    | cli                                | history harness server agent bench import shards
public_api             | chaos client fuzzing history wire  | history harness server import
";

/// The layers of the shards' crate, lowest first.
const SHARDS: &str = "
import   | ::highwater_import     |
base     | connection error sql   |
state    | state                  | base
decide   | decide                 | import base state
shard    | shard                  | base state decide
read     | read                   | import base state decide shard
plan     | plan                   | import base state decide shard read
apply    | apply                  | import base state decide shard read plan
commands | check detach uninstall | base state decide shard read plan
";

struct Layers {
    /// The layer of each module.
    modules: BTreeMap<&'static str, &'static str>,
    /// The allowed imports of each layer.
    imports: BTreeMap<&'static str, Vec<&'static str>>,
}

impl Layers {
    fn parse(table: &'static str) -> Self {
        let mut layers = Self {
            modules: BTreeMap::new(),
            imports: BTreeMap::new(),
        };
        for row in table.lines().filter(|row| !row.is_empty()) {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let [layer, modules, imports] = cells.try_into().unwrap();
            let imports: Vec<_> = imports.split_whitespace().collect();
            for import in &imports {
                assert!(
                    layers.imports.contains_key(import) || import.contains(char::is_uppercase),
                    "{layer} imports {import}, which is not in an earlier row"
                );
            }
            let previous = layers.imports.insert(layer, imports);
            assert!(previous.is_none(), "{layer} has two rows");
            for module in modules.split_whitespace() {
                let previous = layers.modules.insert(module, layer);
                assert!(previous.is_none(), "{module} is in two layers");
            }
        }
        layers
    }

    /// Returns the layer of the longest listed module that contains this path.
    fn layer_of(&self, path: &str) -> Option<&'static str> {
        let mut modules = self.modules.iter().rev();
        modules.find_map(|(module, layer)| is_within(path, module).then_some(*layer))
    }

    /// Returns whether `layer` may import `path`, which is in the layer `other`.
    fn may_import(&self, layer: &str, other: &str, path: &str) -> bool {
        let mut imports = self.imports.get(layer).unwrap().iter();
        layer == other || imports.any(|import| is_within(other, import) || is_within(path, import))
    }

    /// Returns one line for each violation in a file. `file` is relative to the crate's `src`.
    fn violations(&self, file: &str, text: &str) -> Vec<String> {
        if source::is_test_file(file) || ["lib.rs", "main.rs"].contains(&file) {
            return Vec::new();
        }
        let module = module_of(file);
        let Some(layer) = self.layer_of(&module) else {
            return vec![format!(
                "{file} is in no layer: add {module} to the table in crates/checks"
            )];
        };
        let check = |(line, path): (usize, String)| match self.layer_of(&path) {
            None if path.starts_with("::") => None,
            None => Some(format!("{file}:{line}: `{path}` is in no layer")),
            Some(other) if self.may_import(layer, other, &path) => None,
            Some(other) => Some(format!(
                "{file}:{line}: {layer} must not import {other}: `{path}`"
            )),
        };
        let paths = source::references::scan(text, &module);
        paths.into_iter().filter_map(check).collect()
    }

    /// Returns one line for each listed module that is not among these files.
    fn missing_modules(&self, files: &[&str]) -> Vec<String> {
        let existing: Vec<_> = files.iter().copied().map(module_of).collect();
        self.modules
            .keys()
            .filter(|module| !module.starts_with("::") && !existing.iter().any(|m| m == *module))
            .map(|module| format!("{module} is in the table but has no file"))
            .collect()
    }
}

/// Returns the module path of a file: `store::log` for `store/log/mod.rs`.
fn module_of(file: &str) -> String {
    let stem = file.trim_end_matches(".rs").trim_end_matches("/mod");
    stem.replace('/', "::")
}

/// Returns whether a path is inside a module: `store::log` is inside `store`, but `store_name` is
/// not.
fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

fn assert_obeys(table: &'static str, folder: &str) {
    let layers = Layers::parse(table);
    let texts = source::rust_files(&[folder]);
    let files = texts.keys().map(|file| file.strip_prefix(folder).unwrap());
    let files: Vec<_> = files.collect();

    let mut found = layers.missing_modules(&files);
    for (file, text) in files.iter().zip(texts.values()) {
        found.extend(layers.violations(file, text));
    }

    assert!(found.is_empty(), "in {folder}:\n{}", found.join("\n"));
}

#[test]
fn server_modules_import_only_allowed_layers() {
    assert_obeys(SERVER, "crates/server/src/");
}

#[test]
fn consensus_modules_import_only_allowed_layers() {
    assert_obeys(CONSENSUS, "crates/server/src/");
}

#[test]
fn store_modules_import_only_allowed_layers() {
    assert_obeys(STORE, "crates/server/src/");
}

#[test]
fn client_modules_import_only_allowed_layers() {
    assert_obeys(CLIENT, "crates/client/src/");
}

#[test]
fn shard_modules_import_only_allowed_layers() {
    assert_obeys(SHARDS, "crates/shards/src/");
}

#[test]
fn root_modules_import_only_allowed_layers() {
    assert_obeys(ROOT, "src/");
}

/// Checks the table itself, so that the row of a new front end cannot let it bypass `service`.
#[test]
fn front_end_rows_follow_the_front_end_rules() {
    let layers = Layers::parse(SERVER);
    let rows = layers.imports.iter();

    for (layer, imports) in rows.filter(|(layer, _)| is_within(layer, "frontend")) {
        for import in imports {
            let is_allowed = match import.split("::").collect::<Vec<_>>()[..] {
                ["consensus" | "store", ..] => *layer == "frontend::http",
                ["frontend", "net" | "session", ..] => true,
                ["batcher" | "frontend", ..] => false,
                _ => true,
            };
            assert!(is_allowed, "the row of {layer} must not allow {import}");
        }
    }
}

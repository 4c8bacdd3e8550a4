//! Checks the import rules against the source: each layer may reference only the layers that its
//! row allows.
//!
//! The check covers every path that starts with `crate`, `self`, `super`, or a name introduced by a
//! `use` or `mod` in the same file. Files are read as tokens, so comments and strings are ignored.
//! `lib.rs` is exempt, and a name that it re-exports counts as a reference to the module that
//! defines it.
#![expect(clippy::unwrap_used, reason = "a broken checkout should stop the test")]

mod source;

use std::collections::BTreeMap;

use source::references::References;

/// One row per layer: its name, its modules, and the layers it may import, which must be in earlier
/// rows. A module includes its submodules, except those that have their own row (`server`,
/// `server::store`).
const LAYERS: &str = "
guard     | panic_guard        |
planted   | planted            |
secrets   | secrets            |
sequence  | sequence           | planted
wire      | wire               | sequence
history   | history            | sequence
trust     | trust              |
browsers  | browsers           |
client    | client             | secrets sequence wire trust
agent     | agent              | sequence wire browsers client
node      | server::types server::formats server::codec server::host server::tasks server::config server::telemetry server::metrics server::events server::trace server::audit server::protection | secrets sequence trust browsers
store     | server::store     | guard planted sequence node
consensus | server::consensus | planted sequence node store
batcher   | server::batcher   | planted sequence node store consensus
api       | server::api       | secrets sequence wire trust browsers node store consensus batcher
server    | server server::bootstrap server::engine server::error server::joining server::listening server::offline server::open_files server::sockets server::supervisor | secrets sequence wire browsers client node store consensus batcher api
fuzzing   | fuzzing           | sequence wire history node store consensus api
chaos     | chaos             | secrets sequence wire history client
bench     | bench             | sequence wire client
cli       | cli               | guard secrets sequence wire history trust browsers client agent node server chaos bench
main      | main               | cli
";

struct Layers {
    /// The layer of each module.
    modules: BTreeMap<String, String>,
    imports: BTreeMap<String, Vec<String>>,
}

impl Layers {
    fn parse(table: &str) -> Self {
        let mut layers = Self {
            modules: BTreeMap::new(),
            imports: BTreeMap::new(),
        };
        for row in table.lines().filter(|row| !row.is_empty()) {
            let [layer, modules, imports] = row.split('|').collect::<Vec<_>>().try_into().unwrap();
            let imports: Vec<_> = imports.split_whitespace().map(str::to_owned).collect();
            for import in &imports {
                assert!(
                    layers.imports.contains_key(import),
                    "{import} is not above: {row}"
                );
            }
            let layer = layer.trim().to_owned();
            assert!(
                layers.imports.insert(layer.clone(), imports).is_none(),
                "twice: {row}"
            );
            for word in modules.split_whitespace() {
                let twice = layers.modules.insert(word.to_owned(), layer.clone());
                assert!(twice.is_none(), "{word} has two layers");
            }
        }
        layers
    }

    fn may_import(&self, layer: &str, other: &str) -> bool {
        layer == other
            || self
                .imports
                .get(layer)
                .unwrap()
                .iter()
                .any(|import| import == other)
    }

    /// Returns the longest listed module that contains this path, and its layer. For example,
    /// `server::store` takes precedence over `server`.
    fn owner(&self, path: &str) -> Option<(&String, &String)> {
        self.modules
            .iter()
            .rev()
            .find(|(module, _)| is_within(path, module))
    }

    /// Returns the layer of a source file. A module whose submodules have their own rows, such as
    /// `server`, covers only its own file.
    fn layer_of_file(&self, path: &str) -> Option<&str> {
        let (owner, layer) = self.owner(path)?;
        let is_split = self
            .modules
            .keys()
            .any(|other| other != owner && is_within(other, owner));
        (path == owner || !is_split).then_some(layer)
    }
}

/// Returns whether a path is inside a module: `server::store` is inside `server`, but `server_name`
/// is not.
fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Returns one line for each violation in a tree of source files.
fn violations(layers: &Layers, tree: &BTreeMap<String, String>) -> Vec<String> {
    let mut found = Vec::new();
    for module in layers.modules.keys() {
        let stem = format!("src/{}", module.replace("::", "/"));
        let files = [format!("{stem}.rs"), format!("{stem}/mod.rs")];
        if !files.iter().any(|file| tree.contains_key(file)) {
            found.push(format!(
                "{stem} is missing: {module} has a row without a file"
            ));
        }
    }
    let mut roots: BTreeMap<_, _> = layers
        .modules
        .keys()
        .map(|module| (module.clone(), module.clone()))
        .collect();
    roots.extend(References::scan(tree.get("src/lib.rs").unwrap(), "").names);
    for (file, text) in tree.iter().filter(|(file, _)| *file != "src/lib.rs") {
        let module = file
            .trim_start_matches("src/")
            .trim_end_matches(".rs")
            .trim_end_matches("/mod");
        let module = module.replace('/', "::");
        let Some(layer) = layers.layer_of_file(&module) else {
            found.push(format!(
                "{file} belongs to no layer: give {module} its place in the table"
            ));
            continue;
        };
        for (line, path) in References::scan(text, &module).paths {
            let (head, tail) = path.split_at(path.find("::").unwrap_or(path.len()));
            let target = roots.get(head).map(|root| format!("{root}{tail}"));
            let owner = target.as_deref().and_then(|target| layers.owner(target));
            match owner.map(|(_, layer)| layer) {
                None => found.push(format!("{file}:{line}: `{path}` is in no layer")),
                Some(other) if layers.may_import(layer, other) => {}
                Some(other) => found.push(format!(
                    "{file}:{line}: {layer} may not name {other}: `{path}`"
                )),
            }
        }
    }
    found
}

#[test]
fn source_files_import_only_allowed_layers() {
    let found = violations(&Layers::parse(LAYERS), &source::rust_files(&["src"]));

    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

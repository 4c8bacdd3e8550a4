//! Environment variables with which scripts configure long test runs.

use highwater::chaos::Program;

/// Parses the variable `HIGHWATER_TEST_{name}`, if it is set.
pub(crate) fn setting<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str) -> Option<T> {
    let text = std::env::var(format!("HIGHWATER_TEST_{name}")).ok()?;
    Some(text.parse().unwrap())
}

/// Returns the binary under test. Scripts override it with the release build.
pub(crate) fn program() -> Program {
    let built = || env!("CARGO_BIN_EXE_highwater").into();
    Program {
        path: setting("PROGRAM").unwrap_or_else(built),
        arguments: Vec::new(),
    }
}

/// Returns `program` without the user's logging variables. The harness passes those to its nodes,
/// but tests read the nodes' logs.
pub(crate) fn with_default_logging(program: Program) -> Program {
    let names = [
        "HIGHWATER_LOG",
        "HIGHWATER_LOG_LEVEL",
        "HIGHWATER_LOG_FORMAT",
    ];
    let options = names.into_iter().flat_map(|name| ["-u", name]);
    let mut arguments: Vec<_> = options.map(Into::into).collect();
    arguments.push(program.path.into());
    arguments.extend(program.arguments);
    Program {
        path: "/usr/bin/env".into(),
        arguments,
    }
}

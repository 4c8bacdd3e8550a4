//! Reads a service's options from `pg_service.conf`.

use std::fs::File;
use std::path::{Path, PathBuf};

use highwater_common::trust;

use super::options::Options;
use super::{AddressError, Environment};

/// Debian's directory for the system's service file. libpq has its own compiled in.
const SYSTEM_DIRECTORY: &str = "/etc/postgresql-common";

/// Sets the remaining options from the first file that defines the service, if one is named.
pub(super) fn apply(options: &mut Options, environment: &Environment) -> Result<(), AddressError> {
    if let Some(service) = environment.variable("PGSERVICE")? {
        options.set_default("service", service)?;
    }
    let Some(service) = options.get("service").map(str::to_owned) else {
        return Ok(());
    };
    let header = format!("[{service}]");
    for path in files(environment)? {
        let bytes = File::open(&path)
            .and_then(trust::read_bounded)
            .map_err(|error| AddressError::unreadable(&path, &error))?;
        let text = String::from_utf8_lossy(trust::without_bom(&bytes));
        let mut lines = text.lines().map(str::trim_ascii).zip(1_usize..);
        if !lines.any(|(line, _)| line.starts_with(&header)) {
            continue;
        }
        for (line, number) in lines.take_while(|(line, _)| !line.starts_with('[')) {
            apply_line(options, line)
                .map_err(|error| AddressError::file(&path, format!("line {number}: {error}")))?;
        }
        return Ok(());
    }
    Err(AddressError::UnknownService(service))
}

fn files(environment: &Environment) -> Result<Vec<PathBuf>, AddressError> {
    let personal = match environment.variable("PGSERVICEFILE")? {
        Some(path) => Some(path.into()),
        None => environment.home_file(".pg_service.conf"),
    };
    let directory = environment
        .variable("PGSYSCONFDIR")?
        .unwrap_or(SYSTEM_DIRECTORY);
    let system = Some(Path::new(directory).join("pg_service.conf")).filter(|path| path.exists());
    Ok(personal.into_iter().chain(system).collect())
}

fn apply_line(options: &mut Options, line: &str) -> Result<(), AddressError> {
    if line.is_empty() || line.starts_with('#') {
        return Ok(());
    }
    match line.split_once('=') {
        Some(("service", _)) => Err(AddressError::Syntax(
            "a service cannot name another service",
        )),
        Some((key, value)) if !key.contains([' ', ':']) => options.set_default(key, value),
        _ => Err(AddressError::Syntax(
            "expected key=value, without spaces around =",
        )),
    }
}

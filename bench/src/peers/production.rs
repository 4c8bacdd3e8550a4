//! Sets up the configuration and the credentials of a production cluster, as the manual describes.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{CACHED_SEQUENCE, SEQUENCE};
use crate::error::BenchError;
use crate::http::Credentials;
use crate::process;

/// The config file, relative to the cluster's directory.
pub(super) const CONFIG: &str = "etc/highwater/node.toml";
const CA: &str = "etc/highwater/ca.crt";
const ADMIN_TOKEN: &str = "etc/highwater/admin.token";
const WORKER_TOKEN: &str = "worker.token";

/// Installs the output of `cluster prepare` in `directory`, and initializes the data directories.
/// All nodes are on one host, so they share its files. Returns the admin's credentials.
pub(super) fn prepare(
    program: &Path,
    directory: &Path,
    data: &[PathBuf],
) -> Result<Credentials, BenchError> {
    let mut prepare = Command::new(program);
    prepare.args(["cluster", "prepare", "127.0.0.1", "--dir"]);
    process::run("cluster prepare", prepare.arg(directory.join("prepared")))?;
    let extract = ["-xf", "prepared/127.0.0.1.tar"];
    process::run(
        "tar",
        Command::new("tar").args(extract).current_dir(directory),
    )?;
    let config = directory.join(CONFIG);
    let text = fs::read_to_string(&config).map_err(BenchError::file(&config, "read"))?;
    let text = text.replace("/etc/", &format!("{}/etc/", directory.display()));
    fs::write(&config, text).map_err(BenchError::file(&config, "write"))?;
    for data in data {
        let mut init = Command::new(program);
        process::run("init", init.args(["init", "--data-dir"]).arg(data))?;
    }
    Credentials::read(&directory.join(CA), &directory.join(ADMIN_TOKEN))
}

/// Creates a token that can only lease from the workers' sequences.
pub(super) fn create_token(
    program: &Path,
    directory: &Path,
    api: SocketAddr,
) -> Result<Credentials, BenchError> {
    let ca = directory.join(CA);
    let token = directory.join(WORKER_TOKEN);
    let mut create = Command::new(program);
    create.args(["token", "create", "worker"]);
    create.args([SEQUENCE, CACHED_SEQUENCE].map(|name| format!("--scope=lease:{name}")));
    create.arg("--out").arg(&token);
    connect_as_admin(&mut create, directory, api);
    process::run("token create", &mut create)?;
    Credentials::read(&ca, &token)
}

/// Adds the options with which a subcommand calls the node at `api` as the admin.
pub(super) fn connect_as_admin(command: &mut Command, directory: &Path, api: SocketAddr) {
    command.arg(format!("--url=https://{api}"));
    command.arg("--token-file").arg(directory.join(ADMIN_TOKEN));
    command.arg("--ca-cert").arg(directory.join(CA));
}

/// Copies the CA certificate for PostgreSQL, whose user cannot read the nodes' directory. Returns
/// the path of the copy.
pub(super) fn publish_ca(directory: &Path) -> Result<PathBuf, BenchError> {
    let ca = directory.with_extension("crt");
    let text = fs::read(directory.join(CA)).map_err(BenchError::file(CA, "read"))?;
    fs::write(&ca, text).map_err(BenchError::file(&ca, "write"))?;
    Ok(ca)
}

//! The agent's listener: a loopback TCP address or a Unix socket. The agent does not authenticate
//! callers, so it must not be reachable from other machines.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};

use axum::Router;
use highwater_server::agent_requests::serve;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

/// The address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Listen {
    /// A loopback TCP address.
    Tcp(SocketAddr),
    /// A Unix socket. Callers need write permission on the path.
    Unix(PathBuf),
}

/// An error that prevents the agent from serving.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AgentError {
    /// The address is not loopback, so any host that reaches this machine could obtain ids.
    #[error(
        "{address} is not a loopback address, and the agent does not authenticate callers: listen on 127.0.0.1 or [::1], or use --socket"
    )]
    NotLoopback { address: SocketAddr },
    /// The path exists and is not a socket.
    #[error("{} already exists and is not a socket: choose another path", path.display())]
    NotASocket { path: PathBuf },
    /// The operating system failed to bind the address.
    #[error("the agent cannot listen on {address}")]
    Listen { address: String, source: io::Error },
}

/// A bound listener.
#[derive(Debug)]
pub(super) enum Listener {
    Tcp(TcpListener, SocketAddr),
    Unix(UnixListener, SocketFile),
}

/// The path of a Unix socket. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Listener {
    pub(super) async fn bind(listen: &Listen) -> Result<Self, AgentError> {
        match listen {
            Listen::Tcp(address) => {
                if !address.ip().is_loopback() {
                    return Err(AgentError::NotLoopback { address: *address });
                }
                let failed = |source| AgentError::Listen {
                    address: address.to_string(),
                    source,
                };
                let listener = TcpListener::bind(address).await.map_err(failed)?;
                let bound = listener.local_addr().map_err(failed)?;
                Ok(Self::Tcp(listener, bound))
            }
            Listen::Unix(path) => {
                remove_stale(path)?;
                let bound = UnixListener::bind(path).and_then(|listener| {
                    // Restrict the socket to its owner.
                    fs::set_permissions(path, Permissions::from_mode(0o600))?;
                    Ok(listener)
                });
                let listener = bound.map_err(|source| AgentError::Listen {
                    address: path.display().to_string(),
                    source,
                })?;
                Ok(Self::Unix(listener, SocketFile(path.clone())))
            }
        }
    }

    pub(super) fn address(&self) -> String {
        match self {
            Self::Tcp(_, address) => format!("http://{address}"),
            Self::Unix(_, SocketFile(path)) => path.display().to_string(),
        }
    }

    /// Serves until `closing` is cancelled, then finishes in-flight requests.
    pub(super) async fn serve(self, router: Router, closing: CancellationToken) {
        match self {
            Self::Tcp(listener, _) => serve(listener, router, closing).await,
            Self::Unix(listener, _file) => serve(listener, router, closing).await,
        }
    }
}

/// Removes a socket left by an agent that exited without cleaning up. Fails if the path is not a
/// socket or is still in use.
fn remove_stale(path: &Path) -> Result<(), AgentError> {
    let Ok(found) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !found.file_type().is_socket() {
        let path = path.to_owned();
        return Err(AgentError::NotASocket { path });
    }
    let in_use = |source| AgentError::Listen {
        address: path.display().to_string(),
        source,
    };
    match StdUnixStream::connect(path) {
        Ok(_) => Err(in_use(ErrorKind::AddrInUse.into())),
        Err(_no_listener) => fs::remove_file(path).map_err(in_use),
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore errors: either the file is already gone, or the next agent removes it.
        drop(fs::remove_file(&self.0));
    }
}

//! Where an agent is reached: an address of this machine that no other reaches, or a socket in the file system.

use std::fs::{self, Permissions};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};

use axum::Router;
use tokio::net::{TcpListener, UnixListener};

/// Where to listen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Listen {
    /// At an address.
    Tcp(SocketAddr),
    /// At a path, for those who may write there.
    Unix(PathBuf),
}

/// Why there is no agent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AgentError {
    /// Whoever reaches the machine would get its values.
    #[error(
        "{address} is reached from other machines, and an agent asks nobody who they are: listen on 127.0.0.1, [::1] or --socket"
    )]
    NotLoopback {
        /// The address given.
        address: SocketAddr,
    },
    /// Something else is there.
    #[error("{} is there already and is no socket: name another path", path.display())]
    NotASocket {
        /// The path given.
        path: PathBuf,
    },
    /// The system says no.
    #[error("the agent cannot listen on {address}")]
    Listen {
        /// Where.
        address: String,
        /// What the system says.
        source: io::Error,
    },
}

/// One that listens.
#[derive(Debug)]
pub(super) enum Listener {
    Tcp(TcpListener, SocketAddr),
    Unix(UnixListener, SocketFile),
}

/// A socket's place in the file system, removed with it.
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
                    // This user only.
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

    /// Serves until told to end, and then what was begun.
    pub(super) async fn serve(
        self,
        router: Router,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), AgentError> {
        let address = self.address();
        let served = match self {
            Self::Tcp(listener, _) => {
                axum::serve(listener, router)
                    .with_graceful_shutdown(shutdown)
                    .await
            }
            Self::Unix(listener, _file) => {
                axum::serve(listener, router)
                    .with_graceful_shutdown(shutdown)
                    .await
            }
        };
        served.map_err(|source| AgentError::Listen { address, source })
    }
}

/// Removes the socket of an agent that ended without doing so.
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
        // Where it is gone already there is nothing to do; where it stays, the next agent removes it.
        drop(fs::remove_file(&self.0));
    }
}

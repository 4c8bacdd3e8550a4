//! The baseline for any HTTP server of this kind: a separate process whose handler increments an
//! in-memory counter.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::{Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::leases::{HttpSource, RequestKind};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

pub(super) struct Handler {
    directory: PathBuf,
    program: PathBuf,
    address: SocketAddr,
}

impl Handler {
    pub(super) fn new(directory: PathBuf) -> Result<Self, BenchError> {
        let program =
            std::env::current_exe().map_err(BenchError::file("the benchmark binary", "find"))?;
        let address = process::free_address()?;
        Ok(Self {
            directory,
            program,
            address,
        })
    }
}

impl Peer for Handler {
    fn nodes(&self) -> usize {
        1
    }

    fn start(&self, _node: usize) -> Result<Server, BenchError> {
        let mut command = process::command(&self.program, User::Own);
        command.args(["handler", &self.address.to_string()]);
        Server::start("handler", &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            for server in servers {
                server
                    .wait_until_ready(async || {
                        tokio::net::TcpStream::connect(self.address).await.is_ok()
                    })
                    .await?;
            }
            Ok(())
        })
    }

    fn main_offer(&self, _leader: usize) -> Offer {
        let source = HttpSource::new(vec![self.address], RequestKind::Count);
        Offer::new(Subject::Handler, "handler", source)
    }
}

//! `highwater serve`: runs one node.
//!
//! Builds a `Config` from the options, builds the runtime, and calls `node::run`. The first SIGTERM
//! or SIGINT starts a graceful shutdown, and a second one exits immediately. SIGHUP reloads
//! certificates and reopens logs.

mod config;
mod options;
mod protocols;
mod security;
pub(in crate::cli) mod show;

use std::io;
use std::mem::ManuallyDrop;
use std::panic::resume_unwind;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use highwater_server::config::Config;
use highwater_server::node;
use rustix::process::{Signal, getpid, kill_process};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::{self, unix::SignalKind};
use tokio::sync::{oneshot, watch};

pub(super) use self::config::{address, default_data_dir};
use self::options::Options;
use crate::cli::error::{CliError, Exit};
use crate::cli::logging::{self, Filter};
use crate::cli::open_files;
use crate::cli::settings::Settings;

const EXAMPLES: &str = "\
Examples:
  highwater init                   once, before a new cluster's first start
  highwater serve                  one node on 127.0.0.1:7101
  highwater serve --config node.toml
  highwater init --data-dir ./data/1
  highwater serve --cluster cluster.toml --node 1 --data-dir ./data/1
  highwater serve --join http://127.0.0.1:7101 --data-dir ./data/4 \\
    --listen 127.0.0.1:7104 --peer-listen 127.0.0.1:7204

In a config file, write --data-dir DIR as data_dir = \"DIR\". highwater config
prints the effective settings and their sources.

Every node of a new cluster uses the same cluster file:
  [cluster]
  name = \"local\"
  [[node]]
  id = 1
  api = \"127.0.0.1:7101\"
  peer = \"127.0.0.1:7201\"";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    options: Options,
    /// Exit when standard input closes, so that a test harness leaves no node behind
    #[arg(long, hide = true)]
    end_with_stdin: bool,
}

pub(in crate::cli) fn run(args: Args, settings: &Settings) -> Result<Exit, CliError> {
    if args.end_with_stdin {
        end_with_stdin()?;
    }
    let filter = Filter::new(args.options.log.log_level, settings);
    logging::start_queued(args.options.log_format, &filter)?;
    for error in &settings.warnings {
        tracing::warn!(%error, "environment variable ignored");
    }
    open_files::raise_limit();
    let config = config::build(args.options)?;
    for error in config.check_member_urls()? {
        tracing::warn!(%error, "invalid member address");
    }
    let runtime = runtime(config.threads.count()).map_err(|source| CliError::Runtime { source })?;
    // Never drop the runtime: that would wait for threads and tasks that are blocked on a hung
    // disk.
    let runtime = ManuallyDrop::new(runtime);
    // Spawn the node as a task. Polling it in `block_on` would wake this thread many times per
    // commit.
    let serving = runtime.spawn(serve(config));
    runtime
        .block_on(serving)
        .unwrap_or_else(|result| resume_unwind(result.into_panic()))
}

/// Builds the Tokio runtime. With one thread it uses the current-thread scheduler, which avoids the
/// cost of work stealing.
fn runtime(threads: usize) -> io::Result<Runtime> {
    let mut builder = if threads == 1 {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    builder
        .worker_threads(threads)
        // Keep idle blocking threads, because the host may not allow new ones later.
        .thread_keep_alive(Duration::MAX)
        .enable_all()
        .build()
}

/// Runs the node. The first signal starts a graceful shutdown, and the second returns without
/// waiting for it.
async fn serve(config: Config) -> Result<Exit, CliError> {
    let mut signals = Signals::listen().map_err(|source| CliError::Runtime { source })?;
    let (stop, stopped) = oneshot::channel();
    let reloads = signals.reloads.subscribe();
    let node = node::run(
        config,
        Box::pin(async move {
            // The sender outlives the node, so this cannot fail early.
            stopped.await.ok();
        }),
        reloads,
    );
    let second_signal = async {
        signals.next_shutdown().await;
        stop.send(()).ok();
        signals.next_shutdown().await;
    };
    match select(pin!(node), pin!(second_signal)).await {
        Either::Left((result, _)) => result.map(|()| Exit::Ok).map_err(CliError::Server),
        Either::Right(((), _)) => Ok(Exit::Ok),
    }
}

/// The signals that a node handles: SIGTERM and SIGINT to shut down, and SIGHUP to reload.
struct Signals {
    terminate: signal::unix::Signal,
    interrupt: signal::unix::Signal,
    hangup: signal::unix::Signal,
    reloads: watch::Sender<()>,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal::unix::signal(SignalKind::terminate())?,
            interrupt: signal::unix::signal(SignalKind::interrupt())?,
            hangup: signal::unix::signal(SignalKind::hangup())?,
            reloads: watch::Sender::new(()),
        })
    }

    /// Waits for a shutdown signal, and requests a reload for each SIGHUP until then.
    async fn next_shutdown(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                Some(()) = self.hangup.recv() => self.reloads.send_replace(()),
            }
        }
    }
}

/// Starts a thread that kills this process with SIGKILL when standard input closes.
///
/// The parent process holds the other end of the pipe, and the kernel closes it however the parent
/// exits.
fn end_with_stdin() -> Result<(), CliError> {
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(|| {
            // Discard any input. Treat a read error like end of file.
            drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
            if let Err(error) = kill_process(getpid(), Signal::KILL) {
                tracing::error!(%error, "cannot exit after standard input closed");
            }
        })
        .map(drop)
        .map_err(|source| CliError::Runtime { source })
}

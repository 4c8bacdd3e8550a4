//! Cuts the power at many points of one trace and checks every resulting image.

use std::fmt;
use std::future::Future;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::task::JoinSet;

use crate::disk::{Disk, FileSystem, Moment};
use crate::image::{Image, Loss};
use crate::omission::Omission;
use crate::trace::Trace;

/// The number of images checked concurrently. A starting node spends most of its time waiting.
const CONCURRENT_CHECKS: usize = 4;

/// The result of recovering from an image.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Recovered,
    /// The store opens, but lacks acknowledged state or has state that no request could have
    /// produced.
    WrongState(String),
    /// The process refuses to start, with this error line.
    Refused(String),
    /// The process panicked, or exited other than by refusing to start.
    Crashed(String),
    Hung(String),
}

impl Verdict {
    /// Returns whether the result shows lost data. A crash or a timeout may have any cause.
    pub(crate) fn shows_loss(&self) -> bool {
        matches!(self, Self::WrongState(_) | Self::Refused(_))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovered => f.write_str("recovered"),
            Self::WrongState(what) => write!(f, "wrong: {what}"),
            Self::Refused(line) => write!(f, "refused: {line}"),
            Self::Crashed(output) => write!(f, "crashed: {output}"),
            Self::Hung(output) => write!(f, "hung: {output}"),
        }
    }
}

/// An image from which recovery failed.
#[derive(Debug)]
pub(crate) struct Fault {
    cut: Moment,
    loss: Loss,
    file_system: FileSystem,
    pub(crate) verdict: Verdict,
    /// The image before the recovery attempt.
    pub(crate) image: Image,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cut,
            loss,
            file_system,
            verdict,
            image: _,
        } = self;
        write!(
            f,
            "cut at {cut}, {loss:?} lost on {file_system:?}: {verdict}"
        )
    }
}

/// The results for a set of images.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) images: usize,
    pub(crate) faults: Vec<Fault>,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Self) {
        self.images += other.images;
        self.faults.extend(other.faults);
    }

    /// Returns whether the verdict of any fault satisfies `wanted`.
    pub(crate) fn has(&self, wanted: fn(&Verdict) -> bool) -> bool {
        self.faults.iter().any(|fault| wanted(&fault.verdict))
    }
}

/// A trace and the parameters of its replay.
#[derive(Debug)]
pub(crate) struct Replay<'t> {
    pub(crate) trace: &'t Trace,
    /// The contents of the disk when the trace starts.
    pub(crate) base: Option<&'t Image>,
    pub(crate) omission: Omission,
    /// The directory in which images are written.
    pub(crate) scratch: &'t Path,
}

impl Replay<'_> {
    /// Cuts the power at each of `cuts` under one file system model. Calls `judge` with each
    /// image's directory and the time of its cut.
    pub(crate) async fn run<J>(
        &self,
        file_system: FileSystem,
        cuts: &[Moment],
        random: &mut StdRng,
        check: impl Fn(PathBuf, u64) -> J,
    ) -> Tally
    where
        J: Future<Output = Verdict> + Send + 'static,
    {
        let mut disk = Disk::new(self.trace, file_system, self.omission);
        if let Some(base) = self.base {
            disk.load(base);
        }
        let mut tally = Tally::default();
        let mut judges = JoinSet::new();
        for cut in cuts {
            disk.replay_until(*cut);
            let loss = *Loss::ALL.choose(random).unwrap();
            let image = Image::of(&disk, loss, random);
            let directory = tempfile::tempdir_in(self.scratch).unwrap();
            let root = directory.path().join("root");
            image.write(&root);
            let checked = check(root, self.trace.time_before(*cut));
            let cut = *cut;
            judges.spawn(async move {
                let verdict = checked.await;
                drop(directory);
                Fault {
                    cut,
                    loss,
                    file_system,
                    verdict,
                    image,
                }
            });
            if judges.len() == CONCURRENT_CHECKS {
                tally.count(judges.join_next().await.unwrap().unwrap());
            }
        }
        while let Some(checked) = judges.join_next().await {
            tally.count(checked.unwrap());
        }
        tally
    }
}

impl Tally {
    fn count(&mut self, checked: Fault) {
        self.images += 1;
        if checked.verdict != Verdict::Recovered {
            self.faults.push(checked);
        }
    }
}

/// Creates a temporary directory, in memory if possible, because thousands of images are written to
/// it.
pub(crate) fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() {
        tempfile::tempdir_in(memory)
    } else {
        tempfile::tempdir()
    };
    made.unwrap()
}

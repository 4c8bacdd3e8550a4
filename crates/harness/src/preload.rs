//! Disk and clock fault injection through `LD_PRELOAD` libraries.
//!
//! Disk faults (errors, hangs, delays, a full disk) use our own `faults.c`, which is compiled at
//! run time. Wall clock faults use libfaketime.

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::HarnessError;

const SOURCE: &str = include_str!("faults.c");

/// Compiles the disk fault library into `directory` and returns its path.
///
/// # Errors
/// Returns [`HarnessError`] if there is no C compiler or compilation fails.
pub fn compile_faults(directory: &Path) -> Result<PathBuf, HarnessError> {
    let source = directory.join("faults.c");
    let library = directory.join("faults.so");
    fs::write(&source, SOURCE).map_err(HarnessError::file(&source, "write"))?;
    let output = Command::new("cc")
        .args([
            "-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", "-o",
        ])
        .args([&library, &source])
        .arg("-ldl")
        .output()
        .map_err(HarnessError::file(&source, "run cc on"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let error = io::Error::other(text);
        return Err(HarnessError::file(&source, "run cc on")(error));
    }
    Ok(library)
}

/// Returns whether a C compiler (`cc`) is available.
pub(crate) fn has_compiler() -> bool {
    let tried = Command::new("cc").arg("--version").output();
    tried.is_ok_and(|tried| tried.status.success())
}

/// The effect of a disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAction {
    /// One call fails with this errno; later ones succeed.
    Fail(i32),
    /// One call fails with this errno, after this delay in milliseconds.
    FailLate(i32, u32),
    /// This call and all later matching calls fail with this errno until the fault is lifted.
    FailAll(i32),
    /// This call and all later matching calls block until the fault is lifted.
    Hang,
    /// This call and all later matching calls are delayed by this many milliseconds (at least 1)
    /// until the fault is lifted.
    Slow(u32),
}

impl fmt::Display for DiskAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fail(errno) => write!(f, "fails once with errno {errno}"),
            Self::FailLate(errno, ms) => write!(f, "fails with errno {errno} after {ms} ms"),
            Self::FailAll(errno) => write!(f, "starts failing with errno {errno}"),
            Self::Hang => f.write_str("hangs"),
            Self::Slow(ms) => write!(f, "is delayed by {ms} ms"),
        }
    }
}

/// A disk fault that triggers on the `nth` matching call after it is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskFault<'a> {
    /// A comma-separated list of call names, as used in `faults.c`.
    pub call: &'a str,
    /// A substring that the file's path must contain.
    pub path: &'a str,
    /// Which matching call triggers the fault, counting from 1.
    pub nth: u32,
    /// The effect of the fault.
    pub action: DiskAction,
}

/// Controls the disk faults of every process started with the fault library and
/// [`FaultyDisk::variable`].
#[derive(Debug, Clone)]
pub struct FaultyDisk {
    control: PathBuf,
}

impl FaultyDisk {
    /// Creates a handle that passes faults to the library through the file `control`.
    pub fn new(control: PathBuf) -> Self {
        Self { control }
    }

    /// Returns the environment variable that points a process at the control file.
    pub fn variable(&self) -> (OsString, OsString) {
        ("FAULTS_CONTROL".into(), self.control.clone().into())
    }

    /// Injects a fault, replacing the previous one.
    ///
    /// # Errors
    /// Returns the I/O error if the control file cannot be written.
    pub fn plant(&self, fault: DiskFault<'_>) -> io::Result<()> {
        let DiskFault {
            call,
            path,
            nth,
            action,
        } = fault;
        let (code, delay_ms) = match action {
            DiskAction::Fail(code) => (code, 0),
            DiskAction::FailLate(code, delay_ms) => (code, delay_ms),
            DiskAction::FailAll(code) => (-code, 0),
            DiskAction::Hang => (0, 0),
            DiskAction::Slow(delay_ms) => (0, delay_ms.max(1)),
        };
        self.lift()?;
        let new = self.control.with_extension("new");
        fs::write(&new, format!("{call} {path} {nth} {code} {delay_ms}\n"))?;
        fs::rename(new, &self.control)
    }

    /// Lifts the fault. Blocked calls resume.
    ///
    /// # Errors
    /// Returns the I/O error if the control files cannot be removed.
    pub fn lift(&self) -> io::Result<()> {
        for file in [self.control.clone(), self.hit()] {
            match fs::remove_file(file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether the fault has triggered.
    pub fn is_hit(&self) -> bool {
        self.hit().exists()
    }

    fn hit(&self) -> PathBuf {
        let mut name = self.control.clone().into_os_string();
        name.push(".hit");
        name.into()
    }
}

/// Searches the usual library directories for the multithreaded build of libfaketime.
pub fn find_faketime() -> Option<PathBuf> {
    let library = "faketime/libfaketimeMT.so.1";
    let architecture = std::env::consts::ARCH;
    [
        format!("/usr/lib/{architecture}-linux-gnu/{library}"),
        format!("/usr/lib64/{library}"),
        format!("/usr/lib/{library}"),
    ]
    .into_iter()
    .map(PathBuf::from)
    .find(|path| path.exists())
}

/// Controls the wall clock of a process started with libfaketime and [`FaultyClock::variables`].
/// The monotonic clock is not affected.
#[derive(Debug, Clone)]
pub struct FaultyClock {
    control: PathBuf,
}

impl FaultyClock {
    /// Creates a handle that passes the clock offset through the file `control`. The offset is zero
    /// until it is set.
    pub fn new(control: PathBuf) -> Self {
        Self { control }
    }

    /// Returns the environment variables that configure libfaketime for this clock.
    pub fn variables(&self) -> Vec<(OsString, OsString)> {
        let mut variables = vec![
            (
                "FAKETIME_TIMESTAMP_FILE".into(),
                self.control.clone().into(),
            ),
            ("FAKETIME_FMT".into(), "%s".into()),
        ];
        // Reread the control file on every call, and leave file timestamps and the monotonic clock
        // alone. The last setting has two names, depending on the libfaketime version.
        let settings = [
            "FAKETIME_NO_CACHE",
            "NO_FAKE_STAT",
            "DONT_FAKE_MONOTONIC",
            "FAKETIME_DONT_FAKE_MONOTONIC",
        ];
        variables.extend(settings.map(|name| (name.into(), "1".into())));
        variables
    }

    /// Sets the clock offset in seconds.
    ///
    /// # Errors
    /// Returns the I/O error if the control file cannot be written.
    pub fn set(&self, seconds: i64) -> io::Result<()> {
        self.write(&format!("{seconds:+}\n"))
    }

    /// Stops the clock at this Unix time, until the next [`Self::set`].
    ///
    /// # Errors
    /// Returns the I/O error if the control file cannot be written.
    pub fn freeze(&self, unix_seconds: u64) -> io::Result<()> {
        self.write(&format!("{unix_seconds}\n"))
    }

    fn write(&self, setting: &str) -> io::Result<()> {
        let new = self.control.with_extension("clock-new");
        fs::write(&new, setting)?;
        fs::rename(new, &self.control)
    }
}

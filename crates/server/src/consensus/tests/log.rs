//! Captures the log of a test.

use std::io;
use std::sync::{Arc, Mutex};

use tracing::subscriber::DefaultGuard;

/// This thread's log output at level warn and above.
pub(super) struct Log {
    buffer: Buffer,
    _guard: DefaultGuard,
}

impl Log {
    /// Starts capturing. Returns `None` if the test has run in a process of its own instead.
    pub(super) fn capture() -> Option<Self> {
        // tracing disables a log statement for the process if a test without a subscriber runs it
        // first.
        if !highwater_common::isolation::enter_own_process() {
            return None;
        }
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        Some(Self {
            buffer,
            _guard: tracing::subscriber::set_default(subscriber),
        })
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8(self.buffer.0.lock().unwrap().clone()).unwrap()
    }
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

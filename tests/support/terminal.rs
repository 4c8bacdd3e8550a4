//! Runs a program on a pseudo-terminal, so that tests can type keys and inspect the screen.

use std::io::{Read as _, Write as _};
use std::process::{Child, ChildStdin, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use highwater_common::isolation::isolated_command;

use super::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};

/// A program on a terminal of 80 columns and 24 rows.
pub(crate) struct Terminal {
    child: Child,
    keys: ChildStdin,
    screen: Arc<Mutex<Screen>>,
    reader: Option<JoinHandle<()>>,
}

impl Terminal {
    /// Runs `command` in a shell on a new terminal. The terminal exits with the shell's exit code.
    pub(crate) fn run(command: &str, environment: &[(&str, &str)]) -> Self {
        let command = format!("stty cols 80 rows 24; {command}");
        let mut child = isolated_command("script")
            .args(["--quiet", "--return", "--command", &command, "/dev/null"])
            .env("TERM", "xterm")
            .envs(environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let screen = Arc::new(Mutex::new(Screen::default()));
        let seen = Arc::clone(&screen);
        let mut output = child.stdout.take().unwrap();
        let reader = thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                seen.lock().unwrap().feed(&bytes[..length]);
            }
        });
        let keys = child.stdin.take().unwrap();
        Self {
            child,
            keys,
            screen,
            reader: Some(reader),
        }
    }

    /// Types these keys.
    pub(crate) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.keys.flush().unwrap();
    }

    /// Calls `look` with the current screen and line output.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Screen) -> T) -> T {
        look(&self.screen.lock().unwrap())
    }

    /// Polls the screen until `see` returns a value.
    pub(crate) fn wait_for<T>(&self, what: &str, see: impl Fn(&Screen) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(seen) = self.look(&see) {
                return seen;
            }
            let shown = self.look(|screen| format!("{}\n{}", screen.screen(), screen.lines));
            assert!(
                Instant::now() < deadline,
                "timed out waiting for {what}:\n{shown}"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for the program to exit. Returns its status and the final screen.
    pub(crate) fn ended(&mut self) -> (ExitStatus, Screen) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "the program did not exit");
            thread::sleep(POLL_INTERVAL);
        }
        let status = self.child.wait().unwrap();
        if let Some(reader) = self.reader.take() {
            reader.join().unwrap();
        }
        (status, std::mem::take(&mut self.screen.lock().unwrap()))
    }
}

impl Drop for Terminal {
    /// Hangs up on the program and discards its remaining output.
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The contents of a terminal. It interprets only the escape sequences that a full-screen program
/// needs.
#[derive(Debug, Default)]
pub(crate) struct Screen {
    /// The output written outside full-screen mode.
    pub(crate) lines: String,
    /// Whether the alternate screen is active.
    pub(crate) is_full_screen: bool,
    pub(crate) is_cursor_hidden: bool,
    rows: Vec<Vec<char>>,
    row: usize,
    column: usize,
    /// An incomplete UTF-8 character or escape sequence.
    partial: Vec<u8>,
}

impl Screen {
    /// Returns the alternate screen, one line per row.
    pub(crate) fn screen(&self) -> String {
        let line = |row: &Vec<char>| row.iter().collect::<String>().trim_end().to_owned() + "\n";
        self.rows.iter().map(line).collect()
    }

    /// Returns the first row that starts with `begins`.
    pub(crate) fn row(&self, begins: &str) -> Option<String> {
        let screen = self.screen();
        let row = screen.lines().find(|row| row.starts_with(begins));
        row.map(str::to_owned)
    }

    fn feed(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.partial.push(*byte);
            match self.partial.as_slice() {
                [0x1b] | [0x1b, b'['] => {}
                [0x1b, b'[', .., 0x40..=0x7e] => {
                    let sequence = String::from_utf8(self.partial[2..].to_owned()).unwrap();
                    self.apply_escape(&sequence);
                    self.partial.clear();
                }
                [0x1b, b'[', ..] => {}
                [0x1b, ..] => self.partial.clear(),
                letter => {
                    if let Ok(letter) = std::str::from_utf8(letter) {
                        let letter = letter.chars().next().unwrap();
                        self.partial.clear();
                        self.write(letter);
                    }
                }
            }
        }
    }

    fn apply_escape(&mut self, sequence: &str) {
        let (arguments, verb) = sequence.split_at(sequence.len() - 1);
        match (verb, arguments) {
            ("h" | "l", "?1049") => self.is_full_screen = verb == "h",
            ("h" | "l", "?25") => self.is_cursor_hidden = verb == "l",
            ("H", place) => {
                let (row, column) = place.split_once(';').unwrap();
                let from_one = |text: &str| text.parse::<usize>().unwrap() - 1;
                (self.row, self.column) = (from_one(row), from_one(column));
            }
            ("J", "2") => self.rows.clear(),
            // Ignore colors and other attributes.
            ("m", _) => {}
            _ => panic!("unsupported escape sequence {sequence:?}"),
        }
    }

    fn write(&mut self, letter: char) {
        if !self.is_full_screen {
            self.lines.push(letter);
            return;
        }
        if self.rows.len() <= self.row {
            self.rows.resize(self.row + 1, Vec::new());
        }
        let row = &mut self.rows[self.row];
        if row.len() <= self.column {
            row.resize(self.column + 1, ' ');
        }
        row[self.column] = letter;
        self.column += 1;
    }
}

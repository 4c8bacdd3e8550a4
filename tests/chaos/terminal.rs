//! A terminal with a program on it: keys go in, and what a person would see can be looked at.

use std::io::{Read as _, Write as _};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crate::world::{POLL_INTERVAL, WAIT_TIMEOUT};

/// A program on a terminal of 80 columns and 24 rows.
pub(crate) struct Terminal {
    child: Child,
    keys: ChildStdin,
    sight: Arc<Mutex<Screen>>,
    reader: Option<JoinHandle<()>>,
}

impl Terminal {
    /// Has a shell run this there, whose exit code is the terminal's.
    pub(crate) fn run(command: &str, environment: &[(&str, &str)]) -> Self {
        let command = format!("stty cols 80 rows 24; {command}");
        let mut child = Command::new("script")
            .args(["--quiet", "--return", "--command", &command, "/dev/null"])
            .env("TERM", "xterm")
            .env_remove("NO_COLOR")
            .envs(environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let sight = Arc::new(Mutex::new(Screen::default()));
        let seen = Arc::clone(&sight);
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
            sight,
            reader: Some(reader),
        }
    }

    /// Types these keys.
    pub(crate) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.keys.flush().unwrap();
    }

    /// What stands there now, and all lines of before and after it.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Screen) -> T) -> T {
        look(&self.sight.lock().unwrap())
    }

    /// Waits until there is something to be seen.
    pub(crate) fn wait_for<T>(&self, what: &str, see: impl Fn(&Screen) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(seen) = self.look(&see) {
                return seen;
            }
            let shown = self.look(|sight| format!("{}\n{}", sight.screen(), sight.lines));
            assert!(Instant::now() < deadline, "{what} is not seen:\n{shown}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the program ends, and tells how, and what was seen last.
    pub(crate) fn ended(&mut self) -> (ExitStatus, Screen) {
        let status = self.child.wait().unwrap();
        if let Some(reader) = self.reader.take() {
            reader.join().unwrap();
        }
        (status, std::mem::take(&mut self.sight.lock().unwrap()))
    }
}

impl Drop for Terminal {
    /// Nobody sees what is left: the program is hung up on.
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// What there is to be seen. It knows as much of a terminal's language as a full screen needs.
#[derive(Debug, Default)]
pub(crate) struct Screen {
    /// What was written outside of the full screen.
    pub(crate) lines: String,
    /// Whether a program has all of the screen.
    pub(crate) is_full_screen: bool,
    pub(crate) is_cursor_hidden: bool,
    rows: Vec<Vec<char>>,
    row: usize,
    column: usize,
    /// The beginning of a letter, or of a sequence of control.
    partial: Vec<u8>,
}

impl Screen {
    /// The full screen, line by line.
    pub(crate) fn screen(&self) -> String {
        let line = |row: &Vec<char>| row.iter().collect::<String>().trim_end().to_owned() + "\n";
        self.rows.iter().map(line).collect()
    }

    /// The line of the screen that begins so.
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
            // Colours and the like.
            ("m", _) => {}
            _ => panic!("this terminal does not know {sequence:?}"),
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

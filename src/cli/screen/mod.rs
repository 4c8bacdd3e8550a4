//! Full-screen terminal mode for `demo` and `top`: drawing and key input. The terminal is restored
//! on drop and on panic.

pub(super) mod fit;

use std::io::{self, IsTerminal as _, Stdout, Write as _};
use std::panic;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::{Hide, Show};
use ratatui::crossterm::event::{self, Event, KeyEvent};
use ratatui::crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode, size,
};
use ratatui::crossterm::{execute, queue};
use ratatui::style::{Color, Modifier, Style};
use ratatui::{Frame, Terminal};

/// Interval between redraws.
const DRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the terminal is in full-screen mode. Accessed only while standard output is locked.
static IS_FULL_SCREEN: AtomicBool = AtomicBool::new(false);

/// Whether to use colors. No information is conveyed by color alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Colours {
    Enabled,
    Disabled,
}

impl Colours {
    /// Disables colors if `NO_COLOR` is set and not empty.
    fn from_environment() -> Self {
        match std::env::var_os("NO_COLOR") {
            Some(value) if !value.is_empty() => Self::Disabled,
            _ => Self::Enabled,
        }
    }

    pub(super) fn style(self, colour: Color) -> Style {
        match self {
            Self::Enabled => Style::new().fg(colour),
            Self::Disabled => Style::new(),
        }
    }

    /// Returns the style for urgent messages.
    pub(super) fn alarm(self) -> Style {
        self.style(Color::Red).add_modifier(Modifier::BOLD)
    }
}

/// A terminal in raw mode on the alternate screen. Dropping it restores the terminal.
#[derive(Debug)]
pub(super) struct Screen {
    terminal: Terminal<CrosstermBackend<Stdout>>,
    colours: Colours,
}

impl Screen {
    /// Enters full-screen mode. Returns `None` unless all three standard streams are on a terminal
    /// that supports it.
    pub(super) fn enter() -> Option<Self> {
        let is_terminal = io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && io::stderr().is_terminal()
            && std::env::var_os("TERM").is_some_and(|name| name != "dumb");
        // Some terminals report a size of zero.
        let has_size = || size().is_ok_and(|(width, height)| width > 0 && height > 0);
        if !is_terminal || !has_size() {
            return None;
        }
        restore_terminal_on_panic();
        let screen = Self {
            terminal: Terminal::new(CrosstermBackend::new(io::stdout())).ok()?,
            colours: Colours::from_environment(),
        };
        enter_full_screen().ok()?;
        Some(screen)
    }

    /// Draws one frame.
    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>, Colours)) -> io::Result<()> {
        let stdout = io::stdout().lock();
        if IS_FULL_SCREEN.load(Ordering::SeqCst) {
            let colours = self.colours;
            self.terminal.draw(|frame| draw(frame, colours))?;
        }
        drop(stdout);
        Ok(())
    }

    /// Waits up to `DRAW_INTERVAL` for input and returns the keys pressed.
    pub(super) fn keys(&self) -> io::Result<Vec<KeyEvent>> {
        let mut keys = Vec::new();
        let mut wait = DRAW_INTERVAL;
        while event::poll(wait)? {
            if let Event::Key(key) = event::read()? {
                keys.push(key);
            }
            wait = Duration::ZERO;
        }
        Ok(keys)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore_terminal();
    }
}

fn enter_full_screen() -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    IS_FULL_SCREEN.store(true, Ordering::SeqCst);
    enable_raw_mode()?;
    execute!(stdout, EnterAlternateScreen, Hide)
}

/// Restores the terminal, unless that has already been done.
fn restore_terminal() {
    let mut stdout = io::stdout().lock();
    if IS_FULL_SCREEN.swap(false, Ordering::SeqCst) {
        // Best effort: there is nowhere to report a failure.
        queue!(stdout, LeaveAlternateScreen, Show).ok();
        stdout.flush().ok();
        disable_raw_mode().ok();
    }
}

/// Restores the terminal before the panic hook prints its message and exits, so that the message is
/// visible.
fn restore_terminal_on_panic() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        restore_terminal();
        previous_hook(info);
    }));
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::thread;

    use highwater_server::panic_guard;

    use super::*;

    // A terminal left in raw mode is unusable.
    #[test]
    #[ignore = "needs script(1): run scripts/test-system"]
    fn panic_restores_terminal_before_printing() {
        const CHILD: &str = "HIGHWATER_TEST_SCREEN";
        if std::env::var_os(CHILD).is_some() {
            panic_guard::install();
            let _screen = Screen::enter().unwrap();
            drop(thread::spawn(|| panic!("the queue is gone")).join());
            return;
        }

        let test = "panic_restores_terminal_before_printing";
        let test = format!("cli::screen::tests::{test}");
        let program = std::env::current_exe().unwrap();
        let command = format!(
            "stty cols 80 rows 24; stty -g; '{}' --exact {test} --ignored --nocapture; stty -g",
            program.display()
        );
        let output = Command::new("script")
            .args(["--quiet", "--command", &command, "/dev/null"])
            .env(CHILD, "1")
            .env("TERM", "xterm")
            .stdin(Stdio::null())
            .output()
            .unwrap();

        let transcript = String::from_utf8(output.stdout).unwrap();
        assert!(
            transcript.contains("running 1 test"),
            "no test is named {test}"
        );
        let modes: Vec<&str> = transcript
            .lines()
            .filter(|line| line.contains(":0:"))
            .collect();
        assert_eq!(modes.len(), 2, "{transcript}");
        assert_eq!(modes[0], modes[1]);
        let after = transcript.split("\x1b[?1049l").nth(1).unwrap();
        assert!(after.contains("\x1b[?25h"), "{transcript:?}");
        assert!(after.contains("the queue is gone"), "{transcript:?}");
    }
}

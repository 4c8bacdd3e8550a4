//! Key bindings of the demo screen.

use highwater_harness::demo_view::{Command, NodeAction};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// The state that key presses have set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct InputState {
    /// The selected node. If `None`, kill and stop apply to the leader.
    pub(super) node: Option<u64>,
    pub(super) help: bool,
    /// Whether the user has asked to quit.
    pub(super) quit_requested: bool,
}

/// The effect of a key press.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Send this command to the run.
    Send(Command),
    /// End the run.
    Quit,
}

impl InputState {
    /// Handles a key press. The cluster has the node ids 1 to `nodes`.
    pub(super) fn press(&mut self, key: KeyEvent, nodes: u64) -> Action {
        let action = self.action_for(key, nodes);
        self.quit_requested |= action == Action::Quit;
        action
    }

    fn action_for(&mut self, key: KeyEvent, nodes: u64) -> Action {
        let none = Action::Send(Command::Extend);
        // In raw mode, Ctrl-C arrives as a key press instead of a signal.
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return match key.code {
                KeyCode::Char('c' | 'd') => Action::Quit,
                _ => none,
            };
        }
        let help = std::mem::take(&mut self.help);
        match key.code {
            KeyCode::Char('k') => return Action::Send(Command::Node(NodeAction::Kill, self.node)),
            KeyCode::Char('s') => return Action::Send(Command::Node(NodeAction::Stop, self.node)),
            KeyCode::Char('r') => {
                return Action::Send(Command::Node(NodeAction::Restart, self.node));
            }
            KeyCode::Char('p') => return Action::Send(Command::PauseKills),
            KeyCode::Char('q') => return Action::Quit,
            KeyCode::Char('?' | 'h') => self.help = !help,
            KeyCode::Char(digit) => {
                let digit = digit.to_digit(10).map(u64::from);
                if let Some(node) = digit.filter(|node| (1..=nodes).contains(node)) {
                    // Pressing the same digit again clears the selection.
                    self.node = (self.node != Some(node)).then_some(node);
                }
            }
            // Esc closes the help if it is open, and otherwise clears the selection.
            KeyCode::Esc if !help => self.node = None,
            _ => {}
        }
        none
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Action = Action::Send(Command::Extend);

    /// Presses the keys in order, in a cluster of 3 nodes. Returns the actions that do more than
    /// extend the run.
    fn press_keys(input: &mut InputState, keys: &str) -> Vec<Action> {
        let code = |key| match key {
            '\x1b' => KeyCode::Esc,
            key => KeyCode::Char(key),
        };
        let keys = keys.chars().map(|key| KeyEvent::from(code(key)));
        let actions = keys.map(|key| input.press(key, 3));
        actions.filter(|action| *action != NOTHING).collect()
    }

    #[test]
    fn commands_have_no_node_without_selection() {
        let actions = press_keys(&mut InputState::default(), "ksrp");

        assert_eq!(
            actions,
            [
                Action::Send(Command::Node(NodeAction::Kill, None)),
                Action::Send(Command::Node(NodeAction::Stop, None)),
                Action::Send(Command::Node(NodeAction::Restart, None)),
                Action::Send(Command::PauseKills),
            ]
        );
    }

    #[test]
    fn selection_persists_until_changed_or_cleared() {
        let actions = press_keys(&mut InputState::default(), "2ks3r3k1\x1bs");

        assert_eq!(
            actions,
            [
                Action::Send(Command::Node(NodeAction::Kill, Some(2))),
                Action::Send(Command::Node(NodeAction::Stop, Some(2))),
                Action::Send(Command::Node(NodeAction::Restart, Some(3))),
                Action::Send(Command::Node(NodeAction::Kill, None)),
                Action::Send(Command::Node(NodeAction::Stop, None)),
            ]
        );
    }

    #[test]
    fn unknown_nodes_and_unbound_keys_are_ignored() {
        let mut input = InputState::default();

        assert_eq!(press_keys(&mut input, "0459xKé\n"), []);
        assert_eq!(input, InputState::default());
    }

    #[test]
    fn next_key_closes_help() {
        let mut input = InputState::default();
        press_keys(&mut input, "2?");
        assert!(input.help);

        assert_eq!(press_keys(&mut input, "?"), []);
        assert!(!input.help);
        press_keys(&mut input, "?\x1b");
        assert_eq!((input.help, input.node), (false, Some(2)));
        assert_eq!(
            press_keys(&mut input, "?k"),
            [Action::Send(Command::Node(NodeAction::Kill, Some(2)))]
        );
        assert!(!input.help);
    }

    #[test]
    fn q_and_ctrl_c_quit() {
        let mut input = InputState::default();
        let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        let other = KeyEvent::new(KeyCode::Char('k'), KeyModifiers::CONTROL);

        assert_eq!(press_keys(&mut input, "q"), [Action::Quit]);
        assert!(input.quit_requested);
        assert_eq!(input.press(interrupt, 3), Action::Quit);
        assert_eq!(input.press(other, 3), NOTHING);
    }
}

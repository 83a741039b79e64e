//! The terminal of the live view: full-screen mode, and the keys and signals that arrive in it.

use super::view::View;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::crossterm::{cursor, execute, terminal};
use ratatui::layout::Rect;
use ratatui::{DefaultTerminal, Terminal, TerminalOptions, Viewport};
use std::io;
use std::mem::ManuallyDrop;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{Receiver, channel};

/// The area assumed when the terminal does not report its size.
const AREA_DEFAULT: Rect = Rect::new(0, 0, 100, 30);

/// Capacity of the queue of unread input. The reader waits while it is full.
const INPUT_QUEUE_CAPACITY: usize = 16;

/// A shell reports a command that a signal ended as this plus the signal's number.
const SIGNALLED: u8 = 128;

/// A key press, a resize or a signal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Input {
    Key(char),
    Redraw,
    /// End with this exit code.
    Quit(u8),
}

/// The terminal in full-screen mode. Dropping it restores the previous state.
pub(super) struct Screen {
    /// Its destructor only shows the cursor, and panics if the terminal has hung up.
    terminal: ManuallyDrop<DefaultTerminal>,
    inputs: Receiver<Input>,
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    quit: Signal,
}

impl Screen {
    /// Enters full-screen mode. Without a terminal to read keys from, only a signal quits.
    pub(super) fn enter() -> io::Result<Self> {
        let has_size = terminal::size().is_ok_and(|(width, height)| width > 0 && height > 0);
        let viewport = if has_size { Viewport::Fullscreen } else { Viewport::Fixed(AREA_DEFAULT) };
        let backend = CrosstermBackend::new(io::stdout());
        let terminal = Terminal::with_options(backend, TerminalOptions { viewport })?;
        let (sender, inputs) = channel(INPUT_QUEUE_CAPACITY);
        // The signal handlers and the destructor are in place before the terminal is changed.
        let screen = Self {
            terminal: ManuallyDrop::new(terminal),
            inputs,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        };
        if terminal::enable_raw_mode().is_ok() {
            // The thread runs until the process exits.
            std::thread::Builder::new().name("keys".into()).spawn(move || {
                while let Ok(event) = event::read()
                    && sender.blocking_send(interpret(&event)).is_ok()
                {}
            })?;
        }
        let clear = terminal::Clear(terminal::ClearType::All);
        execute!(io::stdout(), terminal::EnterAlternateScreen, clear)?;
        Ok(screen)
    }

    /// Draws the view at the terminal's current size.
    pub(super) fn draw(&mut self, view: &View) -> io::Result<()> {
        self.terminal.draw(|frame| view.render(frame)).map(drop)
    }

    /// Waits for the next input. Nothing is lost if the future is dropped.
    pub(super) async fn input(&mut self) -> Input {
        tokio::select! {
            Some(input) = self.inputs.recv() => input,
            _ = self.interrupt.recv() => Input::Quit(0),
            _ = self.hangup.recv() => Input::Quit(SIGNALLED + 1),
            _ = self.quit.recv() => Input::Quit(SIGNALLED + 3),
            _ = self.terminate.recv() => Input::Quit(SIGNALLED + 15),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that has hung up needs no restoring.
        let _ = execute!(io::stdout(), cursor::Show, terminal::LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}

/// Maps an event to its meaning. In raw mode, Ctrl-C arrives as a key instead of a signal.
fn interpret(event: &Event) -> Input {
    let Event::Key(key) = event else { return Input::Redraw };
    match (key.code, key.modifiers.contains(KeyModifiers::CONTROL)) {
        (KeyCode::Char('c'), true) | (KeyCode::Char('q'), false) => Input::Quit(0),
        (KeyCode::Char(key), false) => Input::Key(key),
        _ => Input::Redraw,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::crossterm::event::KeyEvent;

    #[test]
    fn c_sorts_and_ctrl_c_quits() {
        let press = |key, with| interpret(&Event::Key(KeyEvent::new(KeyCode::Char(key), with)));
        assert_eq!(press('c', KeyModifiers::NONE), Input::Key('c'));
        assert_eq!(press('c', KeyModifiers::CONTROL), Input::Quit(0));
        assert_eq!(press('q', KeyModifiers::NONE), Input::Quit(0));
        assert_eq!(interpret(&Event::Resize(80, 24)), Input::Redraw);
    }
}

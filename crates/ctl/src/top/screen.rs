//! Terminal handling for the live view: the alternate screen and unbuffered key input.

use leveret_client::escape;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, Read as _, Write as _};
use tokio::sync::mpsc::{Receiver, channel};

/// Columns and lines assumed when the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (100, 30);

/// Capacity of the queue of unread key presses.
const KEY_QUEUE_CAPACITY: usize = 16;

/// Switches to the alternate screen and hides the cursor; `LEAVE_SCREEN` reverts both.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";

/// The terminal in full-screen mode. Dropping it restores the previous state.
pub(super) struct Screen {
    saved_termios: Option<Termios>,
}

impl Screen {
    /// Enters full-screen mode. If standard input is not a terminal, only Ctrl-C quits.
    pub(super) fn enter() -> io::Result<Self> {
        let saved_termios = tcgetattr(io::stdin()).ok();
        if let Some(saved_termios) = &saved_termios {
            let mut raw = saved_termios.clone();
            raw.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        }
        print(ENTER_SCREEN);
        Ok(Self { saved_termios })
    }

    /// Returns a stream of key presses. The reader thread runs until the process exits.
    pub(super) fn keys(&self) -> Receiver<u8> {
        let (send, keys) = channel(KEY_QUEUE_CAPACITY);
        std::thread::spawn(move || {
            let mut key = [0];
            while matches!(io::stdin().read(&mut key), Ok(1)) {
                if send.blocking_send(key[0]).is_err() {
                    return;
                }
            }
            // Keep the channel open at the end of input, so that the view keeps running.
            std::thread::park();
            drop(send);
        });
        keys
    }

    /// Returns the size in columns and lines.
    pub(super) fn size(&self) -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 => (size.ws_col.into(), size.ws_row.into()),
            _ => SIZE_DEFAULT,
        }
    }

    /// Replaces the screen contents.
    pub(super) fn show(&self, text: &str) {
        let (_, height) = self.size();
        let mut all = String::from("\x1b[H");
        for line in text.lines().take(height) {
            all.push_str(&escape::line(line));
            // Erase the rest of the line.
            all.push_str("\x1b[K\r\n");
        }
        let all = all.strip_suffix("\r\n").unwrap_or(&all);
        print(&format!("{all}\x1b[J"));
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        print(LEAVE_SCREEN);
        if let Some(saved_termios) = &self.saved_termios {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, saved_termios);
        }
    }
}

/// Writes to standard output, ignoring a closed terminal.
fn print(text: &str) {
    let mut out = io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

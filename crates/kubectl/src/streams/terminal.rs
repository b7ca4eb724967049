//! The user's terminal: raw mode, and its size.

use std::io::{self, stdin, stdout};
use std::sync::{Mutex, PoisonError};

use futures::FutureExt as _;
use futures::future::select_all;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use streaming::remote_command::Input;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The settings from before raw mode. Global, because the signal thread restores them too.
static SAVED_SETTINGS: Mutex<Option<Termios>> = Mutex::new(None);

/// Keeps standard input in raw mode until it is dropped, or a signal stops the process.
pub struct RawMode(());

impl RawMode {
    pub fn enter() -> io::Result<RawMode> {
        exit_on_termination_signals()?;
        let mut settings = tcgetattr(stdin())?;
        let mut saved = SAVED_SETTINGS.lock().unwrap_or_else(PoisonError::into_inner);
        *saved = Some(settings.clone());
        settings.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &settings)?;
        Ok(RawMode(()))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        restore();
    }
}

fn restore() {
    if let Some(settings) = SAVED_SETTINGS.lock().unwrap_or_else(PoisonError::into_inner).take() {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &settings);
    }
}

/// From now on these signals restore the terminal and exit with 1, as upstream does. The thread has a runtime
/// of its own, because the handlers stay installed while the command's runtime is not running.
fn exit_on_termination_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let kinds = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate(), SignalKind::quit()];
    let mut signals = {
        let _entered = runtime.enter();
        kinds.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?
    };
    std::thread::Builder::new().spawn(move || {
        runtime.block_on(select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))));
        restore();
        std::process::exit(1);
    })?;
    Ok(())
}

/// Sends the size of standard output's terminal, and spawns a task that sends each change. With `redraw` a larger
/// size goes first, so that a program that is already running repaints its screen.
pub async fn report_sizes(inputs: mpsc::Sender<Input>, redraw: bool) -> Option<()> {
    let mut changes = signal(SignalKind::window_change()).ok()?;
    let size = tcgetwinsize(stdout()).ok()?;
    if redraw {
        inputs.send(Input::size(size.ws_col.saturating_add(1), size.ws_row.saturating_add(1))).await.ok()?;
    }
    inputs.send(Input::size(size.ws_col, size.ws_row)).await.ok()?;
    let watch = async move {
        while changes.recv().await.is_some()
            && let Ok(size) = tcgetwinsize(stdout())
            && inputs.send(Input::size(size.ws_col, size.ws_row)).await.is_ok()
        {}
    };
    tokio::spawn(watch.boxed());
    Some(())
}

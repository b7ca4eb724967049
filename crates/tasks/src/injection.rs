//! Lets a test make tasks panic. A release build does not have this module.

use std::io;
use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::registry::Registration;
use crate::{Registry, lock};

impl Registry {
    /// Makes all running tasks with these names panic.
    pub fn inject_panics(&self, names: &[&str]) {
        // Recording a failure needs this lock, so no failure stops another task before its own panic.
        let mut entries = lock(&self.entries);
        for (_, entry) in entries.iter_mut().filter(|(name, _)| names.contains(&name.as_str())) {
            std::mem::take(&mut entry.panic).cancel();
        }
    }

    /// Serves a test in another process. The test sends the names of the tasks to panic, and closes its side.
    /// It gets one line per task: name, policy, running instances and failures.
    pub fn serve_injection(&self, socket: &Path) -> io::Result<()> {
        // That of an earlier process.
        let _ = std::fs::remove_file(socket);
        let (listener, registry) = (UnixListener::bind(socket)?, self.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = registry.respond(stream).await;
            }
        });
        Ok(())
    }

    async fn respond(&self, mut stream: UnixStream) -> io::Result<()> {
        let mut names = String::new();
        stream.read_to_string(&mut names).await?;
        for task in self.statuses() {
            let running = task.instances - task.restarting;
            let line = format!("{} {:?} {running} {}\n", task.name, task.policy, task.failures);
            stream.write_all(line.as_bytes()).await?;
        }
        self.inject_panics(&Vec::from_iter(names.split_whitespace()));
        Ok(())
    }
}

pub(crate) async fn or_panic<T>(registration: &Registration, task: impl Future<Output = T>) -> T {
    let injected = lock(&registration.registry.entries)[&registration.name].panic.clone();
    tokio::select! {
        biased;
        () = injected.cancelled() => panic!("injected by a test"),
        output = task => output,
    }
}

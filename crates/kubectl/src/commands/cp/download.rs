//! Reads an archive from `tar` in a container, and resumes where a stream has ended early.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use streaming::remote_command::client::{Failure, Output};

use super::Container;
use crate::streams::session::Session;
use crate::{Error, Result, outln, output};

/// How long `tar` may take to exit and deliver its messages, after the archive's end.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Download<'a> {
    container: &'a Container<'a>,
    path: &'a str,
    /// Negative for no limit.
    max_retries: i64,
    retries: i64,
    /// `None` after the last attempt.
    session: Option<Session>,
    unread: Bytes,
    received: u64,
    /// What ended the stream; `Read` cannot carry it.
    failure: Option<Error>,
}

/// The shell command that prints the archive from an offset on.
fn resumable_command(path: &str, offset: u64) -> String {
    format!("tar cf - '{}' | tail -c+{}", path.replace('\'', r"'\''"), offset + 1)
}

impl<'a> Download<'a> {
    pub fn start(container: &'a Container<'a>, path: &'a str, max_retries: i64) -> Result<Download<'a>> {
        let unread = Bytes::new();
        let mut download = Download {
            container,
            path,
            max_retries,
            retries: 0,
            session: None,
            unread,
            received: 0,
            failure: None,
        };
        download.connect()?;
        Ok(download)
    }

    fn connect(&mut self) -> Result<()> {
        self.session = Some(match self.max_retries {
            0 => self.container.start(&["tar", "cf", "-", self.path], false)?,
            _ => self.container.start(&["sh", "-c", &resumable_command(self.path, self.received)], false)?,
        });
        Ok(())
    }

    fn fill(&mut self) -> Result<()> {
        while self.unread.is_empty()
            && let Some(mut session) = self.session.take()
        {
            let context = self.container.context;
            if let Some(bytes) = context.block_on(next_data(&mut session)) {
                self.received += bytes.len() as u64;
                (self.unread, self.session) = (bytes, Some(session));
                continue;
            }
            let may_retry = self.max_retries < 0 || self.retries < self.max_retries;
            match context.block_on(session.outcome.wait()) {
                Ok(()) | Err(Failure::Connection(_)) if may_retry => {
                    self.retries += 1;
                    outln!(
                        "Resuming copy at {} bytes, retry {}/{}",
                        self.received,
                        self.retries,
                        self.max_retries
                    );
                    self.connect()?;
                }
                Ok(()) => outln!("Dropping out copy after {} retries", self.retries),
                Err(failure) => return Err(failure.into()),
            }
        }
        Ok(())
    }

    /// The result of the copy, given that of unpacking. As upstream, the exit code of `tar` does not count once
    /// the archive is complete: it also fails for a file that changed while it was read.
    pub fn finish(self, unpacked: Result<()>) -> Result<()> {
        self.failure.map_or(unpacked, Err)?;
        if let Some(mut session) = self.session {
            let drain = async { while next_data(&mut session).await.is_some() {} };
            let _ =
                self.container.context.block_on(async { tokio::time::timeout(EXIT_TIMEOUT, drain).await });
        }
        Ok(())
    }
}

/// Upstream prints the messages of `tar` on standard output.
async fn next_data(session: &mut Session) -> Option<Bytes> {
    loop {
        match session.outputs.recv().await? {
            Output::Stdout(bytes) => return Some(bytes),
            Output::Stderr(message) => output::write(&message),
        }
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Err(failure) = self.fill() {
            self.failure = Some(failure);
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        (&mut self.unread).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_path_stays_one_word_for_the_shell() {
        assert_eq!(super::resumable_command("a'; b", 512), r"tar cf - 'a'\''; b' | tail -c+513");
    }
}

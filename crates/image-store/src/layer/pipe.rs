//! Runs a reader on a thread of its own, so that the stages of unpacking overlap.

use std::io::{self, BufRead, Read};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::Scope;

pub const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 8;

pub struct Pipe {
    chunks: Receiver<io::Result<Vec<u8>>>,
    current: io::Cursor<Vec<u8>>,
}

/// The thread stops at the end of the input, at an error, or when the pipe is dropped.
pub fn read_ahead<'scope>(
    scope: &'scope Scope<'scope, '_>,
    mut input: impl Read + Send + 'scope,
) -> io::Result<Pipe> {
    let (sender, chunks) = sync_channel(QUEUED_CHUNKS);
    let produce = move || {
        loop {
            let chunk = read_chunk(&mut input);
            let is_last = !chunk.as_ref().is_ok_and(|chunk| chunk.len() == CHUNK_BYTES);
            if sender.send(chunk).is_err() || is_last {
                return;
            }
        }
    };
    std::thread::Builder::new().name("unpack".into()).spawn_scoped(scope, produce)?;
    Ok(Pipe { chunks, current: io::Cursor::default() })
}

fn read_chunk(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let (mut chunk, mut length) = (vec![0; CHUNK_BYTES], 0);
    while length < CHUNK_BYTES {
        match input.read(&mut chunk[length..]) {
            Ok(0) => break,
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    chunk.truncate(length);
    Ok(chunk)
}

impl BufRead for Pipe {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.fill_buf()?.is_empty()
            && let Ok(chunk) = self.chunks.recv()
        {
            self.current = io::Cursor::new(chunk?);
        }
        self.current.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.current.consume(count);
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.current.read(buffer)
    }
}

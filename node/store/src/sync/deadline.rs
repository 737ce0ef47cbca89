//! Timeouts for byte streams that have none of their own.
//!
//! A blocking `read` or `write` cannot be interrupted, so each runs on a detached thread that the caller can abandon.

use std::io::{self, Cursor, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::{Error, Store};

/// Maximum bytes per read or write. A link that transfers fewer within the timeout counts as stalled.
const CHUNK_BYTES: usize = 4 << 10;

impl Store {
    /// Does what [`Store::sync_over`] does, and fails once a stream has passed no data for `timeout`.
    ///
    /// Use it for pipes, serial lines and other streams without timeouts. It takes ownership because a thread may stay
    /// blocked in them until they close, and it may read past the end of the exchange.
    pub fn sync_over_with_timeout(
        &self,
        mut reader: impl Read + Send + 'static,
        mut writer: impl Write + Send + 'static,
        timeout: Duration,
    ) -> Result<(), Error> {
        let (sender, chunks) = sync_channel(16);
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = reader.read(&mut buffer).map(|read| buffer[..read].to_vec());
                let is_last =
                    chunk.as_ref().map_or_else(|it| it.kind() != io::ErrorKind::Interrupted, Vec::is_empty);
                if sender.send(chunk).is_err() || is_last {
                    return;
                }
            }
        });
        let ((requests, to_write), (report, written)) = (sync_channel::<Vec<u8>>(1), sync_channel(1));
        thread::spawn(move || {
            to_write
                .iter()
                .try_for_each(|chunk| report.send(writer.write_all(&chunk).and_then(|()| writer.flush())))
        });
        let reader = TimedReader { chunks, chunk: Cursor::default(), timeout };
        self.sync_over(reader, TimedWriter { requests: Some(requests), written, timeout })
    }
}

struct TimedReader {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: Cursor<Vec<u8>>,
    timeout: Duration,
}

impl Read for TimedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = Cursor::new(within(&self.chunks, self.timeout)?);
        }
        self.chunk.read(buffer)
    }
}

struct TimedWriter {
    /// `None` after a failure.
    requests: Option<SyncSender<Vec<u8>>>,
    written: Receiver<io::Result<()>>,
    timeout: Duration,
}

impl Write for TimedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let requests = self.requests.take().ok_or(io::ErrorKind::BrokenPipe)?;
        requests.send(chunk.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        within(&self.written, self.timeout)?;
        self.requests = Some(requests);
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn within<T>(results: &Receiver<io::Result<T>>, timeout: Duration) -> io::Result<T> {
    results.recv_timeout(timeout).map_err(|error| match error {
        RecvTimeoutError::Timeout => {
            io::Error::new(io::ErrorKind::TimedOut, format!("the stream was silent for {timeout:?}"))
        }
        RecvTimeoutError::Disconnected => io::ErrorKind::UnexpectedEof.into(),
    })?
}

//! The single writer thread that owns a state, and the handles through which other threads use it.
//!
//! Callers send closures through a bounded queue. The writer thread takes all pending requests, runs the writes,
//! commits once for all of them, and only then replies (group commit). Reads run between commits, so they see only
//! durable data. A full queue applies backpressure: a thread blocks, and an async task yields. A [`DirectReader`] lets
//! a short read bypass the queue while the writer thread is idle.
//!
//! This module is generic over the state. An embedded store is a [`crate::replica::Replica`] behind a handle. A daemon
//! keeps its sync engine next to the replica, and runs it in [`Commit::commit`].

mod result_slot;
mod signal;

use std::future::Future;
use std::sync::mpsc::{RecvError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;

use async_channel::{Receiver, Sender, TrySendError, WeakSender, bounded};

use self::signal::{CompletionReceiver, CompletionSender};
use crate::replica::Replica;
use crate::store::{Store, StoreError};

pub use result_slot::ResultSlot;

#[doc(hidden)]
pub use crate::compat::owner::*;

/// Capacity of the request queue. Further callers wait.
const REQUESTS_MAX: usize = 1_024;
/// Maximum number of requests that the writer thread takes at once, and so of writes in one commit.
const REQUESTS_PER_COMMIT_MAX: usize = 256;

/// A state whose changes become durable with a commit.
pub trait Commit {
    /// Makes all changes since the last call durable. An error stops the writer thread.
    fn commit(&mut self) -> Result<(), StoreError>;

    /// Closes the state. Called once by the writer thread, after the last handle is dropped and the final commit.
    fn close(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl<S: Store> Commit for Replica<S> {
    fn commit(&mut self) -> Result<(), StoreError> {
        (**self).commit().map(|_| ())
    }

    fn close(&mut self) -> Result<(), StoreError> {
        self.flush_to_segments()?;
        self.flush_store()
    }
}

/// The writer thread has stopped, because the store failed or the node is shutting down.
///
/// A write that was in progress may or may not be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the replica is closed: its store failed or the node is stopping; see the log, then start it again")]
pub struct WriterStopped;

/// A closure to run on the writer thread, and the signal that tells the caller when its result is valid.
struct WriterTask<T> {
    run: Box<dyn FnOnce(&mut T) + Send>,
    /// Dropped unsent if the result is not valid, such as after a failed commit.
    done: CompletionSender,
}

enum WriterRequest<T> {
    Read(WriterTask<T>),
    Write(WriterTask<T>),
    /// Requests a reference to the shared state, in order to create a [`DirectReader`].
    Share(ShareCallback<T>),
}

type ShareCallback<T> = Box<dyn FnOnce(&Arc<StateSlot<T>>) + Send>;

/// The state behind its lock. The writer thread locks it for each batch, and empties it when it stops.
type StateSlot<T> = Mutex<Option<T>>;

/// The caller's end of a request.
///
/// The result is passed in a separate slot, so that the signal is not generic and is compiled only once.
struct PendingReply<R> {
    slot: ResultSlot<R>,
    done: CompletionReceiver,
}

impl<R: Send + 'static> PendingReply<R> {
    /// Creates the task that runs `run`, and the reply in which its result arrives.
    fn to<T>(run: impl FnOnce(&mut T) -> R + Send + 'static) -> (WriterTask<T>, Self) {
        let (signal, done) = CompletionSender::pair();
        let slot = ResultSlot::default();
        let reply = Self { slot: slot.clone(), done };
        let run = Box::new(move |state: &mut T| slot.fill(run(state)));
        (WriterTask { run, done: signal }, reply)
    }

    fn take(&self) -> Result<R, WriterStopped> {
        self.slot.take().ok_or(WriterStopped)
    }
}

/// Accesses the state on the caller's thread while the writer thread is idle, which saves two thread wake-ups.
///
/// It does not keep the writer thread alive.
#[derive(Debug)]
pub struct DirectReader<T>(Weak<StateSlot<T>>);

impl<T> DirectReader<T> {
    /// Runs `read` on the last committed state. Returns `None` instead of blocking if the state is in use or closed.
    ///
    /// `read` blocks the writer thread, so it must be short. It may overtake queued requests.
    pub fn try_read<R>(&self, read: impl FnOnce(&T) -> R) -> Option<R> {
        let slot = self.0.upgrade()?;
        let state = slot.try_lock().ok()?;
        state.as_ref().map(read)
    }

    /// Runs `read` on the last committed state, first waiting for any commit in progress.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Result<R, WriterStopped> {
        let slot = self.0.upgrade().ok_or(WriterStopped)?;
        let state = slot.lock().map_err(|_| WriterStopped)?;
        state.as_ref().map(read).ok_or(WriterStopped)
    }
}

impl<T: Commit> DirectReader<T> {
    /// Runs `write` and commits it on the caller's thread, or returns `write` unused if the state is in use.
    ///
    /// The caller then queues it, so that concurrent writes still share a commit. A failed commit stops the writer
    /// thread.
    pub fn try_write<R, F: FnOnce(&mut T) -> R>(&self, write: F) -> Result<Result<R, WriterStopped>, F> {
        let Some(slot) = self.0.upgrade() else { return Ok(Err(WriterStopped)) };
        let Ok(mut guard) = slot.try_lock() else { return Err(write) };
        // The state is taken out of the lock meanwhile, so that no reader sees one that a panic left half written.
        let Some(mut state) = guard.take() else { return Ok(Err(WriterStopped)) };
        let result = write(&mut state);
        if let Err(error) = state.commit() {
            tracing::error!(%error, "the commit failed, and the store is closed");
            return Ok(Err(WriterStopped));
        }
        *guard = Some(state);
        Ok(Ok(result))
    }
}

/// A cheaply cloneable handle to the writer thread, which stops once the last handle is dropped.
#[derive(Debug)]
pub struct Handle<T> {
    requests: Sender<WriterRequest<T>>,
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone() }
    }
}

/// A handle that does not keep the writer thread alive.
#[derive(Debug)]
pub struct WeakHandle<T> {
    requests: WeakSender<WriterRequest<T>>,
}

impl<T> Clone for WeakHandle<T> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone() }
    }
}

impl<T> WeakHandle<T> {
    /// Returns a strong handle, unless the writer thread has stopped.
    pub fn upgrade(&self) -> Result<Handle<T>, WriterStopped> {
        self.requests.upgrade().map(|requests| Handle { requests }).ok_or(WriterStopped)
    }
}

/// The join handle of the writer thread, for waiting until it stops.
#[derive(Debug)]
pub struct WriterThread {
    thread: thread::JoinHandle<Result<(), StoreError>>,
}

impl WriterThread {
    /// Waits until the writer thread has stopped, because every handle was dropped or the store failed.
    pub fn join(self) -> Result<(), StoreError> {
        // A panic on the writer thread is a bug, so it is propagated to the caller.
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl<T: Commit + 'static> Handle<T> {
    /// Creates the state on a new thread, which then owns it. Returns once the state exists.
    pub fn spawn<E: Send + 'static>(
        name: &str,
        make: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<(Self, WriterThread), E> {
        let (requests, queue) = bounded(REQUESTS_MAX);
        let (made, outcome) = sync_channel(1);
        let run = move || match make() {
            Ok(state) => {
                // The caller waits for this message. If it is gone, so is the handle, and the thread stops.
                let _ = made.send(Ok(()));
                run_writer(state, &WriterQueue(queue))
            }
            Err(error) => {
                let _ = made.send(Err(error));
                Ok(())
            }
        };
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .expect("the system has a thread for the owner of the store");
        match outcome.recv() {
            Ok(Ok(())) => Ok((Self { requests }, WriterThread { thread })),
            Ok(Err(error)) => Err(error),
            Err(RecvError) => match thread.join() {
                Err(panic) => std::panic::resume_unwind(panic),
                Ok(_) => unreachable!("the writer thread reports its start before it exits"),
            },
        }
    }

    /// Returns a handle that does not keep the writer thread alive.
    pub fn downgrade(&self) -> WeakHandle<T> {
        WeakHandle { requests: self.requests.downgrade() }
    }

    /// Runs `read` on the last committed state. Blocks.
    pub fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&T) -> R + Send + 'static,
    ) -> Result<R, WriterStopped> {
        let (task, reply) = PendingReply::to(|state: &mut T| read(state));
        self.wait(WriterRequest::Read(task), &reply.done)?;
        reply.take()
    }

    /// Runs `write` on the state and returns once the change is durable. Blocks for about one fsync.
    pub fn write<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<R, WriterStopped> {
        let (task, reply) = PendingReply::to(write);
        self.wait(WriterRequest::Write(task), &reply.done)?;
        reply.take()
    }

    fn wait(&self, request: WriterRequest<T>, done: &CompletionReceiver) -> Result<(), WriterStopped> {
        self.requests.send_blocking(request).map_err(|_| WriterStopped)?;
        done.wait_blocking()
    }

    /// Returns a reader for short reads on other threads.
    pub async fn reader(&self) -> Result<DirectReader<T>, WriterStopped>
    where
        T: Send,
    {
        let (sender, reader) = bounded(1);
        let share = move |slot: &Arc<StateSlot<T>>| {
            // The caller may have stopped waiting.
            let _ = sender.try_send(DirectReader(Arc::downgrade(slot)));
        };
        self.requests.send(WriterRequest::Share(Box::new(share))).await.map_err(|_| WriterStopped)?;
        reader.recv().await.map_err(|_| WriterStopped)
    }

    /// Runs `read` on the last committed state, returning a future that works on any runtime.
    ///
    /// The request is queued at once if the queue has space. Otherwise the future queues it, yielding until there is.
    /// It never blocks a thread. `read` may still run after the future is dropped.
    pub fn read_async<R: Send + 'static>(
        &self,
        read: impl FnOnce(&T) -> R + Send + 'static,
    ) -> impl Future<Output = Result<R, WriterStopped>> + Send + 'static {
        let (task, reply) = PendingReply::to(|state: &mut T| read(state));
        self.submit(WriterRequest::Read(task), reply)
    }

    /// Runs `write` on the state and returns a future that resolves once the change is durable.
    ///
    /// The future waits, and behaves when dropped, like that of [`Handle::read_async`].
    pub fn write_async<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> impl Future<Output = Result<R, WriterStopped>> + Send + 'static {
        let (task, reply) = PendingReply::to(write);
        self.submit(WriterRequest::Write(task), reply)
    }

    fn submit<R: Send + 'static>(
        &self,
        request: WriterRequest<T>,
        reply: PendingReply<R>,
    ) -> impl Future<Output = Result<R, WriterStopped>> + Send + 'static {
        let queued = self.requests.try_send(request);
        // Once its request is queued, the future must not hold a sender, which would keep the writer thread alive.
        let waiting = match queued {
            Err(TrySendError::Full(request)) => Some((self.requests.clone(), request)),
            // A rejected request is dropped, which signals `WriterStopped`.
            Ok(()) | Err(TrySendError::Closed(_)) => None,
        };
        async move {
            enqueue_and_wait(waiting, &reply.done).await?;
            reply.take()
        }
    }
}

/// Queues the request if the queue was full, and waits for its completion signal.
async fn enqueue_and_wait<T>(
    waiting: Option<(Sender<WriterRequest<T>>, WriterRequest<T>)>,
    done: &CompletionReceiver,
) -> Result<(), WriterStopped> {
    if let Some((requests, request)) = waiting {
        requests.send(request).await.map_err(|_| WriterStopped)?;
    }
    done.wait().await
}

/// The writer thread's end of the queue. Dropping it drops all queued requests, whose callers get [`WriterStopped`].
struct WriterQueue<T>(Receiver<WriterRequest<T>>);

impl<T> WriterQueue<T> {
    /// Waits for a request, then takes all waiting ones, up to the limit of a commit.
    ///
    /// Returns `None` once every handle is dropped.
    fn take(&self) -> Option<Vec<WriterRequest<T>>> {
        let first = self.0.recv_blocking().ok()?;
        let rest = std::iter::from_fn(|| self.0.try_recv().ok());
        Some(std::iter::once(first).chain(rest).take(REQUESTS_PER_COMMIT_MAX).collect())
    }
}

impl<T> Drop for WriterQueue<T> {
    fn drop(&mut self) {
        self.0.close();
        while self.0.try_recv().is_ok() {}
    }
}

/// Runs the writer thread's loop: take the pending requests, write, commit, reply, read.
fn run_writer<T: Commit>(state: T, queue: &WriterQueue<T>) -> Result<(), StoreError> {
    let slot = Arc::new(Mutex::new(Some(state)));
    // A reader that panicked has changed nothing.
    let lock = || slot.lock().unwrap_or_else(PoisonError::into_inner);
    while let Some(requests) = queue.take() {
        let mut writes = Vec::new();
        let mut reads = Vec::new();
        for request in requests {
            match request {
                WriterRequest::Read(read) => reads.push(read),
                WriterRequest::Write(write) => writes.push(write),
                WriterRequest::Share(share) => share(&slot),
            }
        }
        // Callers are signalled only after the lock is released, so that they can read at once.
        if !writes.is_empty() {
            let written = write_all(&mut lock(), writes)?;
            written.into_iter().for_each(CompletionSender::complete);
        }
        for read in reads {
            (read.run)(lock().as_mut().ok_or(StoreError::Poisoned)?);
            read.done.complete();
        }
    }
    let mut state = lock().take().ok_or(StoreError::Poisoned)?;
    state.commit()?;
    state.close()
}

/// Runs writes and commits them. On failure the slot is emptied, and their callers get [`WriterStopped`].
fn write_all<T: Commit>(
    slot: &mut Option<T>,
    writes: Vec<WriterTask<T>>,
) -> Result<Vec<CompletionSender>, StoreError> {
    let state = slot.as_mut().ok_or(StoreError::Poisoned)?;
    let run = |write: WriterTask<T>| {
        (write.run)(state);
        write.done
    };
    let written = writes.into_iter().map(run).collect();
    state.commit().inspect_err(|_| *slot = None)?;
    Ok(written)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::pin::pin;
    use std::task::{Context, Waker};

    use pollster::block_on;

    use super::*;

    #[derive(Default)]
    struct CommitCounter {
        value: u64,
        committed: u64,
        commits: u64,
        fail: bool,
    }

    impl Commit for CommitCounter {
        fn commit(&mut self) -> Result<(), StoreError> {
            if self.fail {
                return Err(StoreError::Poisoned);
            }
            self.committed = self.value;
            self.commits += 1;
            Ok(())
        }
    }

    #[test]
    fn writers_share_commits_and_readers_see_only_what_is_committed() {
        let (handle, owner) =
            Handle::spawn("counter", || Ok::<_, WriterStopped>(CommitCounter::default())).unwrap();
        thread::scope(|scope| {
            for _ in 0..8 {
                let handle = handle.clone();
                scope.spawn(move || {
                    for _ in 0..100 {
                        handle.write(|counter| counter.value += 1).unwrap();
                        let (value, committed) = handle.read(|c| (c.value, c.committed)).unwrap();
                        assert_eq!(value, committed);
                    }
                });
            }
        });
        let (value, commits) = handle.read(|counter| (counter.value, counter.commits)).unwrap();
        assert_eq!(value, 800);
        assert!(commits <= 800);
        drop(handle);
        owner.join().unwrap();
    }

    #[test]
    fn direct_reader_sees_only_committed_state_and_does_not_keep_writer_alive() {
        let (handle, owner) =
            Handle::spawn("counter", || Ok::<_, WriterStopped>(CommitCounter::default())).unwrap();
        let reader = block_on(handle.reader()).unwrap();
        let look = || reader.try_read(|counter| (counter.value, counter.committed));
        thread::scope(|scope| {
            let writer =
                scope.spawn(|| (0..2_000).for_each(|_| handle.write(|counter| counter.value += 1).unwrap()));
            while !writer.is_finished() {
                assert!(look().is_none_or(|(value, committed)| value == committed));
            }
        });
        assert_eq!(look(), Some((2_000, 2_000)), "the owner sleeps once it has answered");
        drop(handle);
        owner.join().unwrap();
        assert_eq!(look(), None);
    }

    #[test]
    fn a_failed_commit_acknowledges_nothing() {
        let (handle, owner) =
            Handle::spawn("counter", || Ok::<_, WriterStopped>(CommitCounter::default())).unwrap();
        let reader = block_on(handle.reader()).unwrap();
        let write = |counter: &mut CommitCounter| {
            counter.fail = true;
            counter.value += 1;
        };
        assert_eq!(handle.write(write), Err(WriterStopped));
        assert_eq!(reader.try_read(|counter| counter.value), None);
        assert_eq!(handle.read(|counter| counter.value), Err(WriterStopped));
        assert!(owner.join().is_err());
    }

    #[test]
    fn async_request_yields_on_full_queue_and_completes() {
        let (handle, owner) =
            Handle::spawn("counter", || Ok::<_, WriterStopped>(CommitCounter::default())).unwrap();
        let (working, works) = sync_channel(1);
        let (go_on, gate) = sync_channel::<()>(1);
        let held_up = handle.write_async(move |_| {
            working.send(()).unwrap();
            gate.recv().unwrap();
        });
        // The writer thread is busy with the first request, so the queue is empty.
        works.recv().unwrap();
        let queued: Vec<_> =
            (0..REQUESTS_MAX).map(|_| handle.write_async(|counter| counter.value += 1)).collect();
        let mut late = pin!(handle.read_async(|counter| counter.committed));
        // Neither creating nor polling the future blocks on the writer thread, which is waiting for this thread.
        assert!(late.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        go_on.send(()).unwrap();
        assert_eq!(block_on(late), Ok(REQUESTS_MAX as u64));
        block_on(held_up).unwrap();
        queued.into_iter().for_each(|write| block_on(write).unwrap());
        drop(handle);
        owner.join().unwrap();
    }

    #[test]
    fn waiting_caller_gets_error_when_writer_stops() {
        let (handle, owner) =
            Handle::spawn("counter", || Ok::<_, WriterStopped>(CommitCounter::default())).unwrap();
        let (working, works) = sync_channel(1);
        let (go_on, gate) = sync_channel::<()>(1);
        let failing = handle.write_async(move |counter: &mut CommitCounter| {
            counter.fail = true;
            working.send(()).unwrap();
            gate.recv().unwrap();
        });
        works.recv().unwrap();
        let queued: Vec<_> = (0..REQUESTS_MAX).map(|_| handle.write_async(|_| ())).collect();
        let mut late = pin!(handle.write_async(|_| ()));
        assert!(late.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        go_on.send(()).unwrap();
        assert_eq!(block_on(late), Err(WriterStopped));
        assert_eq!(block_on(failing), Err(WriterStopped));
        assert!(queued.into_iter().all(|write| block_on(write) == Err(WriterStopped)));
        assert!(owner.join().is_err());
    }
}

//! The single writer thread that owns a state, and the handles through which other threads use it.
//!
//! Callers send closures through a bounded queue. The writer thread takes all pending requests, runs the writes,
//! commits once for all of them, and only then replies (group commit). Reads run between commits, so they see only
//! durable data. A full queue applies backpressure: a thread blocks, and an async task yields. A [`DirectReader`] lets
//! short work bypass the queue while the writer thread is idle or waits for an fsync.
//!
//! This module is generic over the state. An embedded store is a [`crate::replica::Replica`] behind a handle. A daemon
//! keeps its sync engine next to the replica, and runs it in [`Commit::commit`].

mod direct;
mod result_slot;
mod signal;

use std::future::Future;
use std::sync::Arc;
use std::sync::mpsc::{RecvError, sync_channel};

use std::thread;

use async_channel::{Receiver, Sender, TrySendError, WeakSender, bounded};

use self::direct::StateSlot;
use self::signal::{CompletionReceiver, CompletionSender};
use crate::replica::{FinishedFsync, PendingFsync, Replica};
use crate::store::{Store, StoreError};

pub use direct::{DirectReader, StagedDirectly};
pub use result_slot::ResultSlot;

#[doc(hidden)]
pub use crate::compat::owner::*;

/// Capacity of the request queue. Further callers wait.
const REQUESTS_MAX: usize = 1_024;
/// Maximum number of requests that the writer thread takes at once, and so of writes in one commit.
const REQUESTS_PER_COMMIT_MAX: usize = 256;

/// A state whose changes become durable with a commit.
///
/// Only [`Commit::commit`] is required, and runs under the state's lock. A state that implements the further methods
/// has its fsync run outside the lock, and can postpone it.
pub trait Commit {
    /// Makes all changes since the last call durable. An error stops the writer thread.
    fn commit(&mut self) -> Result<(), StoreError>;

    /// Commits all changes except for their fsync, which it returns. Returns `None` if they are durable already.
    fn start_commit(&mut self) -> Result<Option<PendingFsync>, StoreError> {
        self.commit().map(|()| None)
    }

    /// Completes a commit after its fsync. Further changes may have been staged since it started.
    fn finish_commit(&mut self, _fsync: FinishedFsync) -> Result<(), StoreError> {
        Ok(())
    }

    /// Does housekeeping after [`Commit::finish_commit`], once the commit's callers have their replies.
    fn after_commit(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns whether the last commit has made everything durable that a read would see.
    fn is_durable(&self) -> bool {
        true
    }

    /// Returns whether [`Handle::stage_async`] may return without a commit, because none is needed or the state has
    /// scheduled one.
    fn may_defer_commit(&self) -> bool {
        false
    }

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
    /// A write whose commit the state may defer.
    Stage(WriterTask<T>),
    /// Requests a reference to the shared state, in order to create a [`DirectReader`].
    Share(ShareCallback<T>),
}

type ShareCallback<T> = Box<dyn FnOnce(&Arc<StateSlot<T>>) + Send>;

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
            let _ = sender.try_send(DirectReader::of(slot));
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

    /// Runs `write` like [`Handle::write_async`], but does not wait for a commit that the state
    /// [defers](Commit::may_defer_commit). The change is durable once any later read or write has returned.
    pub fn stage_async<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> impl Future<Output = Result<R, WriterStopped>> + Send + 'static {
        let (task, reply) = PendingReply::to(write);
        self.submit(WriterRequest::Stage(task), reply)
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
    let slot = Arc::new(StateSlot::new(state));
    while let Some(requests) = queue.take() {
        run_batch(&slot, requests)?;
    }
    let mut state = slot.take()?;
    state.commit()?;
    state.close()
}

/// Runs the writes of a batch, commits them, and then runs its reads. After a failure, the callers that have no reply
/// yet get [`WriterStopped`].
fn run_batch<T: Commit>(slot: &Arc<StateSlot<T>>, requests: Vec<WriterRequest<T>>) -> Result<(), StoreError> {
    let mut must_commit = requests.iter().any(|request| matches!(request, WriterRequest::Write(_)));
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for request in requests {
        match request {
            WriterRequest::Read(read) => reads.push(read),
            WriterRequest::Write(write) | WriterRequest::Stage(write) => writes.push(write),
            WriterRequest::Share(share) => share(slot),
        }
    }
    // Changes that other threads stage during the fsync would not be durable when the reads run.
    let _exclusive = (!reads.is_empty()).then(|| slot.refuse_staging());
    must_commit |= !reads.is_empty() && !slot.is_durable();
    let mut written = Vec::with_capacity(writes.len());
    let mut fsync = None;
    if must_commit || !writes.is_empty() {
        fsync = slot.change(|state| {
            for write in writes {
                (write.run)(state);
                written.push(write.done);
            }
            let is_deferred = !must_commit && reads.is_empty() && state.may_defer_commit();
            if is_deferred { Ok(None) } else { state.start_commit() }
        })?;
    }
    let has_synced = fsync.is_some();
    if let Some(finished) = fsync.map(PendingFsync::wait) {
        slot.change(|state| state.finish_commit(finished))?;
    }
    // Callers are signalled only after the lock is released, so that they can read at once.
    written.into_iter().for_each(CompletionSender::complete);
    for read in reads {
        slot.read(read.run)?;
        read.done.complete();
    }
    if has_synced { slot.change(T::after_commit) } else { Ok(()) }
}

#[cfg(test)]
mod tests;

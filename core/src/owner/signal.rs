//! A one-shot completion signal from the writer thread to one caller, which may be a thread or an async task.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};
use std::thread::{self, Thread};

use super::WriterStopped;

/// The sending end. If it is dropped without [`CompletionSender::complete`], the caller gets [`WriterStopped`].
pub(super) struct CompletionSender {
    shared: Arc<Mutex<CompletionState>>,
    outcome: Result<(), WriterStopped>,
}

/// The receiving end, on which the caller waits for its request to complete.
pub(super) struct CompletionReceiver(Arc<Mutex<CompletionState>>);

#[derive(Default)]
struct CompletionState {
    outcome: Option<Result<(), WriterStopped>>,
    waker: Option<Waker>,
}

impl CompletionSender {
    pub(super) fn pair() -> (Self, CompletionReceiver) {
        let shared = Arc::default();
        (Self { shared: Arc::clone(&shared), outcome: Err(WriterStopped) }, CompletionReceiver(shared))
    }

    /// Signals to the caller that its request succeeded.
    pub(super) fn complete(mut self) {
        self.outcome = Ok(());
    }
}

impl Drop for CompletionSender {
    fn drop(&mut self) {
        let waker = {
            let mut shared = lock(&self.shared);
            shared.outcome = Some(self.outcome);
            shared.waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

impl CompletionReceiver {
    pub(super) async fn wait(&self) -> Result<(), WriterStopped> {
        poll_fn(|context| self.poll(context.waker())).await
    }

    pub(super) fn wait_blocking(&self) -> Result<(), WriterStopped> {
        let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
        loop {
            match self.poll(&waker) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => thread::park(),
            }
        }
    }

    fn poll(&self, waker: &Waker) -> Poll<Result<(), WriterStopped>> {
        let mut shared = lock(&self.0);
        shared.waker = Some(waker.clone());
        shared.outcome.map_or(Poll::Pending, Poll::Ready)
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn lock(shared: &Mutex<CompletionState>) -> MutexGuard<'_, CompletionState> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

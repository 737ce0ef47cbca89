//! A one-shot completion signal from the writer thread to one caller, which may be a thread or an async task.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};
use std::thread::{self, Thread};

use super::Stopped;

/// The sending end. If it is dropped without [`CompletionSender::complete`], the caller gets [`WriterStopped`].
pub(super) struct Signal {
    shared: Arc<Mutex<Shared>>,
    outcome: Result<(), Stopped>,
}

/// The receiving end, on which the caller waits for its request to complete.
pub(super) struct Signalled(Arc<Mutex<Shared>>);

#[derive(Default)]
struct Shared {
    outcome: Option<Result<(), Stopped>>,
    waker: Option<Waker>,
}

impl Signal {
    pub(super) fn pair() -> (Self, Signalled) {
        let shared = Arc::default();
        (Self { shared: Arc::clone(&shared), outcome: Err(Stopped) }, Signalled(shared))
    }

    /// Signals to the caller that its request succeeded.
    pub(super) fn give(mut self) {
        self.outcome = Ok(());
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        let waker = {
            let mut shared = lock(&self.shared);
            shared.outcome = Some(self.outcome);
            shared.waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Signalled {
    pub(super) async fn wait(&self) -> Result<(), Stopped> {
        poll_fn(|context| self.poll(context.waker())).await
    }

    pub(super) fn wait_blocking(&self) -> Result<(), Stopped> {
        let waker = Waker::from(Arc::new(Sleeper(thread::current())));
        loop {
            match self.poll(&waker) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => thread::park(),
            }
        }
    }

    fn poll(&self, waker: &Waker) -> Poll<Result<(), Stopped>> {
        let mut shared = lock(&self.0);
        shared.waker = Some(waker.clone());
        shared.outcome.map_or(Poll::Pending, Poll::Ready)
    }
}

struct Sleeper(Thread);

impl Wake for Sleeper {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

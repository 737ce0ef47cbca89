//! Tests of the writer thread: group commit, backpressure, and what callers see during an fsync.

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

//! Times the `tracing` spans of the steps of a write. A span's time excludes nested spans.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Instant;

use tracing::{Metadata, Subscriber, span};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

use crate::rig::process::thread_cpu_seconds;

/// Wall-clock and CPU seconds, by thread and step.
pub(super) type StepTimes = Vec<((ThreadId, &'static str), [f64; 2])>;

/// A `tracing` layer that accumulates the time spent in each write step, across all threads.
#[derive(Clone, Default)]
pub(super) struct StepRecorder(Arc<Mutex<StepTimes>>);

/// A thread's stack of entered spans, and the wall and CPU clocks at its last span entry or exit.
#[derive(Default)]
struct SpanStack {
    steps: Vec<&'static str>,
    since: Option<(Instant, f64)>,
}

thread_local! {
    static ENTERED: RefCell<SpanStack> = RefCell::default();
}

impl StepRecorder {
    /// Installs the recorder as the global subscriber.
    pub(super) fn record() -> anyhow::Result<Self> {
        let steps = Self::default();
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(steps.clone()))?;
        Ok(steps)
    }

    /// Returns the times accumulated since the last call, and resets them.
    pub(super) fn take(&self) -> StepTimes {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Charges the time since the last call to the thread's innermost span, then applies `change` to its span stack.
    fn transition(&self, change: impl FnOnce(&mut Vec<&'static str>)) {
        ENTERED.with_borrow_mut(|entered| {
            let now = (Instant::now(), thread_cpu_seconds());
            if let Some((step, (time, cpu))) = entered.steps.last().zip(entered.since) {
                let key = (thread::current().id(), *step);
                let mut spent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                let at = spent.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
                    spent.push((key, [0.0; 2]));
                    spent.len() - 1
                });
                spent[at].1[0] += (now.0 - time).as_secs_f64();
                spent[at].1[1] += now.1 - cpu;
            }
            change(&mut entered.steps);
            entered.since = Some(now);
        });
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for StepRecorder {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> tracing::subscriber::Interest {
        match metadata.is_span() && metadata.target().starts_with("driftless") {
            true => tracing::subscriber::Interest::always(),
            false => tracing::subscriber::Interest::never(),
        }
    }

    fn on_enter(&self, id: &span::Id, context: Context<'_, S>) {
        self.transition(|steps| steps.push(context.metadata(id).map_or("", Metadata::name)));
    }

    fn on_exit(&self, _: &span::Id, _: Context<'_, S>) {
        self.transition(|steps| steps.truncate(steps.len().saturating_sub(1)));
    }
}

//! The async form of the store's iterators.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;

use super::CallMode;
use crate::Error;

/// An iterator whose `next` can block or yield.
pub(crate) trait ItemSource: Send + 'static {
    type Item: Send + 'static;

    fn step(&mut self, mode: CallMode) -> impl Future<Output = Option<Result<Self::Item, Error>>> + Send;
}

type NextItemFuture<T> = Pin<Box<dyn Future<Output = Option<(Result<T, Error>, ItemStream<T>)>> + Send>>;

/// A range, a change feed or a log as a [`Stream`], for any runtime.
pub struct ItemStream<T>(Option<NextItemFuture<T>>);

impl<T> ItemStream<T> {
    pub(crate) fn new(mut source: impl ItemSource<Item = T>) -> Self {
        Self(Some(Box::pin(async move { Some((source.step(CallMode::Async).await?, Self::new(source))) })))
    }

    /// Returns the next item. Dropping the future loses none.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl<T> Stream for ItemStream<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let (item, rest) = std::task::ready!(next.as_mut().poll(context)).unzip();
        self.0 = rest.and_then(|rest| rest.0);
        Poll::Ready(item)
    }
}

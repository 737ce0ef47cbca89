//! Enforcement of a minimum transfer rate, which drops connections to servers that send too slowly.
//!
//! A per-read timeout does not stop a server that drips one byte at a time, so this is a token bucket: waiting drains a
//! credit, and received bytes refill it. It sits below TLS, and so also covers slow TLS records, headers and chunk
//! sizes.

use std::io;
use std::time::{Duration, Instant};

use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};
use ureq::{Error, Timeout};

/// Minimum average rate of a response. A 64 kbit/s link is eight times as fast.
pub(super) const BYTES_PER_SECOND_MIN: u32 = 1 << 10;

/// A connector that enforces [`BYTES_PER_SECOND_MIN`].
#[derive(Debug, Clone, Copy)]
pub(super) struct MinimumRate {
    /// The full credit: how long a server may be silent, or how far it may fall behind the rate.
    pub(super) grace: Duration,
}

#[derive(Debug)]
pub(super) struct MeteredTransport<T> {
    inner: T,
    grace: Duration,
    credit: Duration,
}

impl<T: Transport> Connector<T> for MinimumRate {
    type Out = MeteredTransport<T>;

    fn connect(&self, _: &ConnectionDetails<'_>, chained: Option<T>) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| MeteredTransport { inner, grace: self.grace, credit: self.grace }))
    }
}

impl<T: Transport> Transport for MeteredTransport<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        // Each request on a reused connection starts with the full credit.
        self.credit = self.grace;
        self.inner.transmit_output(amount, timeout)
    }

    #[expect(clippy::disallowed_methods, reason = "shell: measures how long a read waits")]
    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        if self.credit.is_zero() {
            return Err(self.too_slow());
        }
        let (buffered, began) = (self.buffers().input().len(), Instant::now());
        let has_input =
            match self.inner.await_input(NextTimeout { per_read: Some(self.credit.into()), ..timeout }) {
                Err(Error::Timeout(Timeout::PerRead)) => return Err(self.too_slow()),
                outcome => outcome?,
            };
        let received = self.buffers().input().len().saturating_sub(buffered);
        let earned = Duration::from_secs(received as u64) / BYTES_PER_SECOND_MIN;
        self.credit = (self.credit + earned).saturating_sub(began.elapsed()).min(self.grace);
        Ok(has_input)
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}

impl<T> MeteredTransport<T> {
    fn too_slow(&self) -> Error {
        let message = format!(
            "the server is too slow: it fell {} s behind the minimum rate of {BYTES_PER_SECOND_MIN} bytes a second",
            self.grace.as_secs()
        );
        Error::Io(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

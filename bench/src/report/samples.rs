//! Order statistics of measured samples.
//!
//! No distribution is assumed. Only the median of an even number of samples is interpolated.

/// Sorted observations, none of them NaN.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Samples(Vec<f64>);

/// Maximum number of samples that [`Samples::median_interval`] accepts. It is meant for the few rounds of a
/// measurement.
const ROUNDS_MAX: usize = 1_000;

/// A confidence interval for the true median.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Interval {
    pub(crate) low: f64,
    pub(crate) high: f64,
    /// The probability that such an interval contains the true median, from 0 to 1.
    pub(crate) confidence: f64,
}

impl Samples {
    /// Returns the middle observation, or the mean of the two middle ones; `None` without observations.
    pub(crate) fn median(&self) -> Option<f64> {
        let middle = self.0.len() / 2;
        match self.0.len() {
            0 => None,
            even if even % 2 == 0 => Some(f64::midpoint(self.0[middle - 1], self.0[middle])),
            _ => Some(self.0[middle]),
        }
    }

    /// Returns the nearest-rank percentile: the smallest observation that at least `percent` % of all do not exceed.
    /// `None` if there are no observations.
    pub(crate) fn percentile(&self, percent: f64) -> Option<f64> {
        assert!((0.0..=100.0).contains(&percent), "a percentage");
        // Multiply first: in floating point, 7 / 100 x 100 exceeds 7, while 7 x 100 / 100 is exactly 7.
        let rank = (percent * self.0.len() as f64 / 100.0).ceil() as usize;
        self.0.get(rank.max(1) - 1).copied()
    }

    /// Returns the smallest observation.
    pub(crate) fn min(&self) -> Option<f64> {
        self.0.first().copied()
    }

    /// Returns the largest observation.
    pub(crate) fn max(&self) -> Option<f64> {
        self.0.last().copied()
    }

    /// Returns the arithmetic mean; `None` without observations.
    pub(crate) fn mean(&self) -> Option<f64> {
        (!self.0.is_empty()).then(|| self.0.iter().sum::<f64>() / self.0.len() as f64)
    }

    /// Returns the number of observations.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns a distribution-free confidence interval for the true median, or `None` if there are no observations.
    ///
    /// The observations must be independent, which holds for rounds of a measurement but not for events within one
    /// round. The result is the narrowest interval from the k-th smallest to the k-th largest observation that reaches
    /// `confidence`. With too few observations it is their whole range, with the lower confidence that this achieves.
    ///
    /// Each observation is below the median with probability one half, so the number on one side is binomially
    /// distributed (Conover, Practical Nonparametric Statistics, 3.2).
    pub(crate) fn median_interval(&self, confidence: f64) -> Option<Interval> {
        assert!((0.0..1.0).contains(&confidence), "confidence must be at least 0 and below 1");
        let count = self.0.len();
        assert!(count <= ROUNDS_MAX, "rounds, not events");
        let mut outside = 0.0;
        let mut term = 0.5_f64.powi(i32::try_from(count).ok()?);
        let mut found = None;
        for k in 1..=count.div_ceil(2) {
            // The probability that fewer than k observations are below the median.
            outside += term;
            term *= (count - k + 1) as f64 / k as f64;
            let covered = (1.0 - 2.0 * outside).max(0.0);
            if found.is_some() && covered < confidence {
                break;
            }
            found = Some(Interval { low: self.0[k - 1], high: self.0[count - k], confidence: covered });
        }
        found
    }
}

impl FromIterator<f64> for Samples {
    fn from_iter<I: IntoIterator<Item = f64>>(observations: I) -> Self {
        let mut observations: Vec<f64> = observations.into_iter().collect();
        assert!(observations.iter().all(|value| !value.is_nan()), "an observation is a number");
        observations.sort_by(f64::total_cmp);
        Self(observations)
    }
}

impl<'a> FromIterator<&'a Self> for Samples {
    /// Pools the observations of several rounds.
    fn from_iter<I: IntoIterator<Item = &'a Self>>(rounds: I) -> Self {
        rounds.into_iter().flat_map(|round| round.0.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn samples(observations: &[f64]) -> Samples {
        observations.iter().copied().collect()
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(samples(&[]).median(), None);
        assert_eq!(samples(&[7.0]).median(), Some(7.0));
        assert_eq!(samples(&[9.0, 1.0, 2.0]).median(), Some(2.0));
        assert_eq!(samples(&[9.0, 1.0, 2.0, 4.0]).median(), Some(3.0));
    }

    #[test]
    fn percentile_uses_nearest_rank() {
        let hundred: Samples = (1..=100).rev().map(f64::from).collect();
        for (percent, expected) in
            [(99.0, 99.0), (7.0, 7.0), (90.0, 90.0), (50.0, 50.0), (0.0, 1.0), (100.0, 100.0)]
        {
            assert_eq!(hundred.percentile(percent), Some(expected), "p{percent}");
        }
        let thousand: Samples = (1..=1_000).map(f64::from).collect();
        assert_eq!(thousand.percentile(99.0), Some(990.0));
        assert_eq!(thousand.percentile(99.9), Some(999.0));
        assert_eq!(samples(&[1.0, 2.0, 3.0]).percentile(99.0), Some(3.0));
        assert_eq!(samples(&[1.0, 2.0, 3.0]).percentile(34.0), Some(2.0));
        assert_eq!(samples(&[]).percentile(99.0), None);
    }

    #[test]
    fn min_max_and_mean_are_correct() {
        let four = samples(&[2.0, 8.0, -1.0, 5.0]);
        assert_eq!((four.min(), four.max(), four.mean()), (Some(-1.0), Some(8.0), Some(3.5)));
        assert_eq!(four.len(), 4);
        let none = samples(&[]);
        assert_eq!((none.min(), none.max(), none.mean(), none.len()), (None, None, None, 0));
    }

    #[test]
    fn range_of_five_samples_has_confidence_15_in_16() {
        // All five are on one side in 2 of 32 cases.
        let five = samples(&[5.0, 1.0, 4.0, 2.0, 3.0]).median_interval(0.9).expect("observations");
        assert_eq!(five, Interval { low: 1.0, high: 5.0, confidence: 0.9375 });
        // At most one is on one side in (1 + 5) of 32 cases, for each of the two sides.
        let five = samples(&[5.0, 1.0, 4.0, 2.0, 3.0]).median_interval(0.6).expect("observations");
        assert_eq!(five, Interval { low: 2.0, high: 4.0, confidence: 0.625 });
    }

    #[test]
    fn the_interval_is_as_narrow_as_the_confidence_allows() {
        // Tabulated values for 10 observations: the 2nd and 9th give 97.9 %, the 3rd and 8th 89.1 %.
        let ten: Samples = (1..=10).map(f64::from).collect();
        let interval = ten.median_interval(0.95).expect("observations");
        assert_eq!((interval.low, interval.high), (2.0, 9.0));
        assert!((interval.confidence - (1.0 - 2.0 * 11.0 / 1024.0)).abs() < 1e-12);
        assert_eq!(ten.median_interval(0.89).map(|interval| interval.low), Some(3.0));
    }

    #[test]
    fn too_few_samples_report_lower_confidence() {
        assert_eq!(samples(&[]).median_interval(0.9), None);
        let one = samples(&[3.0]).median_interval(0.9).expect("an observation");
        assert_eq!(one, Interval { low: 3.0, high: 3.0, confidence: 0.0 });
        let three = samples(&[3.0, 1.0, 2.0]).median_interval(0.9).expect("observations");
        assert_eq!(three, Interval { low: 1.0, high: 3.0, confidence: 0.75 });
    }

    #[test]
    #[should_panic(expected = "an observation is a number")]
    fn nan_sample_panics() {
        samples(&[1.0, f64::NAN]);
    }

    proptest! {
        #[test]
        fn statistics_are_ordered(values in prop::collection::vec(-1e9..1e9, 1..200)) {
            let all = samples(&values);
            let statistics = [
                all.min(), all.percentile(0.0), all.percentile(10.0), all.percentile(50.0), all.percentile(90.0),
                all.percentile(99.0), all.percentile(100.0), all.max(),
            ];
            prop_assert!(statistics.is_sorted(), "{statistics:?}");
            let min = all.min().expect("some");
            let max = all.max().expect("some");
            for middle in [all.median(), all.mean()].into_iter().flatten() {
                prop_assert!(min - 1e-3 <= middle && middle <= max + 1e-3, "{min} {middle} {max}");
            }
        }

        #[test]
        fn order_of_observation_does_not_matter(values in prop::collection::vec(-1e9..1e9, 0..50)) {
            let backwards: Samples = values.iter().rev().copied().collect();
            prop_assert_eq!(samples(&values), backwards);
        }

        #[test]
        fn percentile_is_smallest_value_with_enough_rank(
            values in prop::collection::vec(-1e3..1e3, 1..200),
            percent in 0.0..=100.0,
        ) {
            let found = samples(&values).percentile(percent).expect("some");
            let share = |count: usize| 100.0 * count as f64 / values.len() as f64;
            prop_assert!(share(values.iter().filter(|value| **value <= found).count()) >= percent - 1e-9);
            prop_assert!(share(values.iter().filter(|value| **value < found).count()) <= percent + 1e-9);
        }

        #[test]
        fn scaling_observations_scales_statistics(values in prop::collection::vec(0.0..1e6, 1..60)) {
            let (all, twice): (Samples, Samples) =
                (samples(&values), values.iter().map(|value| value * 2.0).collect());
            prop_assert_eq!(all.median().map(|value| value * 2.0), twice.median());
            prop_assert_eq!(all.mean().map(|value| value * 2.0), twice.mean());
            prop_assert_eq!(all.percentile(99.0).map(|value| value * 2.0), twice.percentile(99.0));
        }

        #[test]
        fn interval_contains_median_and_widens_with_confidence(values in prop::collection::vec(0.0..1e6, 1..60)) {
            let all = samples(&values);
            let median = all.median().expect("some");
            let mut before: Option<Interval> = None;
            for confidence in [0.5, 0.8, 0.9, 0.95, 0.99] {
                let interval = all.median_interval(confidence).expect("some");
                prop_assert!(interval.low <= median && median <= interval.high);
                let widest = interval.low == all.min().expect("some") && interval.high == all.max().expect("some");
                prop_assert!(interval.confidence >= confidence || widest);
                if let Some(before) = before {
                    prop_assert!(interval.low <= before.low && interval.high >= before.high);
                }
                before = Some(interval);
            }
        }
    }
}

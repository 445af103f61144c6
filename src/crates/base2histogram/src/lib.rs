//! A replacement for the `base2histogram` crate, which openraft uses for internal statistics.
//!
//! The original (0.2.3) holds 26 MB of precomputed tables for all 16 precisions. pkgctl runs an agent on every host and
//! shows none of these statistics. This crate provides only the interface and precision that openraft needs: four
//! buckets per power of two. `Cargo.toml` patches it in. Remove it once the original builds its tables lazily.

use std::fmt;
use std::marker::PhantomData;

/// The base-2 logarithm of the number of buckets per power of two.
const PRECISION_BITS: u32 = 2;
const STEPS: usize = 1 << PRECISION_BITS;
/// Enough buckets for any `u64`.
const BUCKETS: usize = (u64::BITS - PRECISION_BITS + 1) as usize * STEPS;

/// Counts of recorded values in logarithmic buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Box<[u64; BUCKETS]>,
    /// The original's metadata per time slot, which openraft does not use.
    noted: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self { counts: Box::new([0; BUCKETS]), noted: PhantomData }
    }
}

impl<T> Histogram<T> {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        let counted = &mut self.counts[bucket_of(value)];
        *counted = counted.saturating_add(count);
    }

    /// How many values were recorded.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The lower bound of the bucket that contains the quantile `part` (0 to 1), or 0 if the histogram is empty.
    #[must_use]
    pub fn percentile(&self, part: f64) -> u64 {
        let total = self.total();
        let rank = ((total as f64 * part).ceil() as u64).clamp(1, total.max(1));
        let mut seen = 0_u64;
        let reached = self.counts.iter().position(|count| {
            seen = seen.saturating_add(*count);
            seen >= rank
        });
        reached.map_or(0, lower_bound)
    }

    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }
}

/// The usual percentiles of a histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentileStats {
    /// How many values were recorded.
    pub samples: u64,
    /// 999 in 1000 values are at least this.
    pub p0_1: u64,
    /// 99 in 100 values are at least this.
    pub p1: u64,
    /// 95 in 100 values are at least this.
    pub p5: u64,
    /// 9 in 10 values are at least this.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// 9 in 10 values are at most this.
    pub p90: u64,
    /// 99 in 100 values are at most this.
    pub p99: u64,
    /// 999 in 1000 values are at most this.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p0_1, p1, p5, p10, p50, p90, p99, p99_9 } = self;
        write!(
            f,
            "{samples} samples, p0.1 {p0_1}, p1 {p1}, p5 {p5}, p10 {p10}, p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p99_9}"
        )
    }
}

/// Named histograms, printed one per line. The original draws a chart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AsciiChart<T = ()> {
    rows: Vec<(&'static str, Histogram<T>)>,
}

impl<T> AsciiChart<T> {
    #[must_use]
    pub fn new() -> Self {
        Self { rows: Vec::new() }
    }

    /// Appends a row.
    #[must_use]
    pub fn add(mut self, name: &'static str, sizes: Histogram<T>) -> Self {
        self.rows.push((name, sizes));
        self
    }
}

impl<T> fmt::Display for AsciiChart<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.iter().try_for_each(|(name, sizes)| writeln!(f, "{name}: {}", sizes.percentile_stats()))
    }
}

/// Small values have a bucket each. Larger ones are grouped by their three most significant bits.
fn bucket_of(value: u64) -> usize {
    let Some(shift) = value.checked_ilog2().and_then(|high| high.checked_sub(PRECISION_BITS)) else {
        return value as usize;
    };
    shift as usize * STEPS + (value >> shift) as usize
}

/// The lower bound of a bucket.
fn lower_bound(bucket: usize) -> u64 {
    let Some(shift) = (bucket / STEPS).checked_sub(1) else { return bucket as u64 };
    ((STEPS + bucket % STEPS) as u64) << shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_within_the_bounds_of_its_bucket() {
        let near = |bit: u32| [-2_i64, -1, 0, 1, 2].map(|off| (1_u64 << bit).wrapping_add_signed(off));
        for value in (0..5000).chain((4..64).flat_map(near)).chain([u64::MAX]) {
            let bucket = bucket_of(value);
            assert!(lower_bound(bucket) <= value, "{value}");
            assert!(bucket + 1 == BUCKETS || value < lower_bound(bucket + 1), "{value}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_accurate_to_25_percent() {
        let mut sizes = Histogram::<()>::new();
        (1..=1000).for_each(|value| sizes.record(value));
        let all = sizes.percentile_stats();
        assert_eq!(all.samples, 1000);
        for (found, exact) in [(all.p1, 10), (all.p10, 100), (all.p50, 500), (all.p90, 900), (all.p99, 990)] {
            assert!(found <= exact && exact < found + found / 4 + 1, "{found} for {exact}");
        }
    }

    #[test]
    fn an_empty_histogram_reports_zero_and_counts_add_up() {
        assert_eq!(Histogram::<()>::new().percentile_stats().p99, 0);
        let mut sizes = Histogram::<()>::new();
        sizes.record_n(7, 3);
        sizes.record(9);
        assert_eq!((sizes.total(), sizes.percentile(0.5), sizes.percentile(1.0)), (4, 7, 8));
    }
}

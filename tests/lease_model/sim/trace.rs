//! The event trace, as readable lines and as a hash for comparing runs.

use std::fmt;

use super::MS;

/// A running hash of every event. Lines are printed only if `print` is set.
#[derive(Clone, Debug)]
pub struct Trace {
    hash: u64,
    print: bool,
}

impl Trace {
    pub fn new(print: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, print }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds an event's numbers to the FNV-1a hash.
    pub fn mix(&mut self, numbers: &[u64]) {
        for byte in numbers.iter().flat_map(|n| n.to_le_bytes()) {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Adds a line to the hash, and optionally prints it.
    pub fn line(&mut self, at: u64, text: fmt::Arguments) {
        let text = text.to_string();
        self.mix(&[at]);
        for byte in text.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.print {
            println!("{:>11.3} {text}", at as f64 / MS as f64);
        }
    }
}

//! The code under test reads, applies and encodes stored data exactly as release 0.7.0 does.
//!
//! `tests/released/replay/record` computes the expected values with the code of that release. A failure here means that
//! members of two releases would diverge, or that an old log would replay to another state. Change the code and not
//! the fixtures: a new rule needs a new level, and a new field is omitted while it is empty.

mod definitions;
mod logs;

use std::path::{Path, PathBuf};

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/replay").join(path)
}

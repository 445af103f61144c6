//! How a program ended by itself, and what that says of how it was started.

use std::fmt;

/// What a program is to do that ended well, but not because anybody asked it to.
const REMEDY: &str = "a program must stay in the foreground: add its foreground option (`-f`, `--foreground`, `--nodaemon`; nginx: \
     `-g 'daemon off;'`)";

/// How a program ended by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// In words: `exit code 1`, `signal 9`.
    pub how: String,
    /// With exit code 0: it has done what it was there for.
    pub is_well: bool,
    /// What it had started ran on.
    pub left_others: bool,
}

impl Ended {
    /// Whether it has put itself into the background, which it will do each time.
    pub(super) fn is_in_background(&self) -> bool {
        self.is_well && self.left_others
    }

    /// What its definition lacks, if its end shows that. `soon`: it ended soon after its start.
    pub(super) fn remedy(&self, soon: bool) -> Option<&'static str> {
        (self.is_in_background() || self.is_well && soon).then_some(REMEDY)
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = if self.is_in_background() { " and left processes running in the background" } else { "" };
        write!(f, "{}{others}", self.how)
    }
}

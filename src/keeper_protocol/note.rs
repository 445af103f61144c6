//! Writes and decodes the one note of the keeper's that agents act on.
//!
//! An agent also reads the notes of the previous release's keeper, so the wording is part of the protocol.

use super::Place;
use crate::package::Millis;

const BEFORE_TIMEOUT: &str = " did not end within ";
const AFTER_TIMEOUT: &str = " and is killed";

/// The meaning of a [`FromKeeper::Note`](super::FromKeeper::Note).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note<'a> {
    /// The resource's stop has timed out. The stop's outcome follows.
    Killed { resource: &'a str },
    /// A message that is only for the operator.
    Other,
}

/// The text of a [`Note::Killed`].
pub(crate) fn kill_note(place: &Place, within: Millis) -> String {
    format!("{}{BEFORE_TIMEOUT}{within}{AFTER_TIMEOUT}", place.resource)
}

impl<'a> Note<'a> {
    pub(crate) fn decode(text: &'a str) -> Self {
        match text.strip_suffix(AFTER_TIMEOUT).and_then(|rest| rest.split_once(BEFORE_TIMEOUT)) {
            Some((resource, _timeout)) => Self::Killed { resource },
            None => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{SessionId, Token};

    #[test]
    fn the_kill_note_keeps_its_released_wording() {
        let place = Place {
            package: "web".parse().unwrap(),
            token: Token(1),
            session: SessionId(1),
            resource: "db".parse().unwrap(),
        };
        let note = kill_note(&place, Millis::from_secs(5));
        assert_eq!(note, "db did not end within 5s and is killed");
        assert_eq!(Note::decode(&note), Note::Killed { resource: "db" });
        assert_eq!(Note::decode("db did not end within 5s"), Note::Other);
    }
}

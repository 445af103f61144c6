//! Characters that would distort or forge what a terminal shows.

/// Whether a character controls a terminal or the writing direction. Line feeds and tabs count as text.
pub(crate) fn is_display_control(c: char) -> bool {
    (c.is_control() && !matches!(c, '\n' | '\t')) || changes_direction(c)
}

pub(crate) fn changes_direction(c: char) -> bool {
    matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

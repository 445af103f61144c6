//! Normalizes text pasted from a web page, email or chat: non-breaking spaces, typographic quotes, code fences and
//! invisible characters.
//!
//! Outside TOML strings, these can only mean their plain equivalents, so they are replaced. Inside strings they may be
//! intentional, and only cause a warning ([`odd`]).

use std::borrow::Cow;

/// A Markdown code fence.
const FENCE: &str = "```";

/// Normalizes a TOML file outside its strings and comments. Line numbers are preserved.
pub fn plain(text: &str) -> Cow<'_, str> {
    if text.is_ascii() && !text.contains(FENCE) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let begins_line = out.is_empty() || out.ends_with('\n');
        let is_fence = begins_line && rest.trim_start_matches([' ', '\t']).starts_with(FENCE);
        let taken = match next {
            _ if is_fence => {
                out.push('#');
                line_end(rest)
            }
            '#' => line_end(rest),
            '"' | '\'' => string_end(rest, next),
            opening => match pasted_string(rest, opening) {
                Some((inner, quote, end)) => {
                    out.extend([quote]);
                    out.push_str(inner);
                    out.extend([quote]);
                    rest = &rest[end..];
                    continue;
                }
                None => {
                    out.extend(plain_char(next));
                    rest = &rest[next.len_utf8()..];
                    continue;
                }
            },
        };
        out.push_str(&rest[..taken]);
        rest = &rest[taken..];
    }
    Cow::Owned(out)
}

/// The plain equivalent of a character, or `None` if it is invisible.
fn plain_char(c: char) -> Option<char> {
    match c {
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => None,
        // Full-width forms, as input methods for Chinese and Japanese write them.
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - 0xfee0),
        c if c.is_whitespace() && !c.is_ascii() => Some(' '),
        c => Some(c),
    }
}

fn line_end(text: &str) -> usize {
    text.find('\n').unwrap_or(text.len())
}

/// The end offset of the TOML string at the start of `text`. An unclosed single-line string ends with its line.
fn string_end(text: &str, quote: char) -> usize {
    let triple: String = [quote; 3].iter().collect();
    let (open, close, limit) =
        if text.starts_with(&triple) { (3, triple.as_str(), text.len()) } else { (1, &triple[..1], line_end(text)) };
    let mut at = open;
    while at < limit {
        let rest = &text[at..limit];
        if rest.starts_with(close) {
            return at + close.len();
        }
        let escaped = quote == '"' && rest.starts_with('\\');
        at += rest.chars().take(if escaped { 2 } else { 1 }).map(char::len_utf8).sum::<usize>();
    }
    limit
}

/// Parses a string in typographic quotes, and returns its content, the equivalent plain quote and the end offset.
/// Returns `None` if there is no such string, or if a plain quote inside it makes its end ambiguous.
fn pasted_string(text: &str, opening: char) -> Option<(&str, char, usize)> {
    const DOUBLE: [char; 9] = ['“', '”', '„', '‟', '«', '»', '＂', '〝', '〞'];
    const SINGLE: [char; 5] = ['‘', '’', '‚', '‛', '＇'];
    let (quote, closing): (char, &[char]) = if DOUBLE.contains(&opening) {
        ('"', &DOUBLE)
    } else if SINGLE.contains(&opening) {
        ('\'', &SINGLE)
    } else {
        return None;
    };
    let begin = opening.len_utf8();
    let line = &text[begin..line_end(text)];
    let end = line.find(|c: char| c == quote || closing.contains(&c))?;
    let closed_by = line[end..].chars().next()?;
    // In `“a"b”`, the plain quote closes the string only if no typographic quote follows.
    let is_clear = closed_by != quote || !line[end + 1..].contains(closing);
    is_clear.then(|| (&line[..end], quote, begin + end + closed_by.len_utf8()))
}

/// Cleans up a pasted word, such as a token: removes whitespace and surrounding quotes, and normalizes the other
/// characters.
pub fn word(text: &str) -> String {
    let mut plain = String::new();
    for c in text.chars().filter(|c| !c.is_whitespace()) {
        match c {
            // Word processors turn two hyphens into an em dash.
            '—' => plain.push_str("--"),
            '‐' | '‑' | '‒' | '–' | '−' => plain.push('-'),
            c => plain.extend(plain_char(c)),
        }
    }
    let around = |c: char| matches!(c, '"' | '\'' | '`' | '<' | '>' | '“' | '”' | '„' | '«' | '»' | '‘' | '’');
    plain.trim_matches(around).to_owned()
}

/// Describes the first character that is probably a pasting accident in an argument, path or variable.
pub fn odd(text: &str) -> Option<&'static str> {
    let begins_with_dash = text.starts_with(['‐', '‑', '‒', '–', '—', '−']);
    text.chars().find_map(|c| match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a non-breaking space"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => Some("an invisible character"),
        '“' | '”' | '„' | '‘' | '’' | '‚' => Some("a typographic quote"),
        _ => begins_with_dash.then_some("a typographic dash at the start of an option"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_characters_outside_strings_are_normalized() {
        for (pasted, clean) in [
            ("name\u{a0}=\u{a0}\"n\"", "name = \"n\""),
            ("\u{200b}name = “n”", "name = \"n\""),
            ("nodes = [„n1“, «n2», ‘n3’, “n4\"]", "nodes = [\"n1\", \"n2\", 'n3', \"n4\"]"),
            ("ｎａｍｅ　＝ ＂n＂", "name = \"n\""),
            ("  ```toml\nname = \"n\"\n```\n", "#  ```toml\nname = \"n\"\n#```\n"),
        ] {
            assert_eq!(plain(pasted), clean, "{pasted}");
        }
    }

    #[test]
    fn strings_and_comments_are_unchanged() {
        for kept in [
            "a = \"x “y”\u{a0}z\\\" “\" # “it”\u{a0}",
            "a = 'x\\' # ’",
            "a = \"\"\"\n“\"\" \u{a0}\n```\n\\\"\"\"\" ",
            "a = '''\n’' \u{a0}\n''' ",
            "a = \"never closed “\nb = 1",
            // The end of this string is ambiguous.
            "a = “x\"y”",
        ] {
            assert_eq!(plain(kept), kept, "{kept}");
        }
    }

    #[test]
    fn a_pasted_token_is_cleaned_up() {
        for pasted in
            ["`pkgctl1_a-b--c`", " “pkgctl1_a–b—c”\n", "pkgctl1_a\u{2011}b\u{ad}-\n  -c", "\u{feff}<pkgctl1_a−b--c>"]
        {
            assert_eq!(word(pasted), "pkgctl1_a-b--c", "{pasted}");
        }
    }

    #[test]
    fn typographic_characters_in_arguments_are_detected() {
        assert!(odd("daemon\u{a0}off;").is_some_and(|what| what.contains("space")));
        assert!(odd("–f").is_some_and(|what| what.contains("dash")));
        assert!(odd("“a”").is_some_and(|what| what.contains("quote")));
        for plain in ["-f", "/srv/Grüße", "a – b", ""] {
            assert_eq!(odd(plain), None, "{plain}");
        }
    }
}

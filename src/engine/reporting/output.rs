//! Quotes program output in pkgctl's messages. The output is enclosed in `‹…›`, so that it can be hidden from users who
//! may not read it.

use crate::display_control::is_display_control;
use std::sync::LazyLock;

use regex_lite::Regex;

const OPEN: char = '‹';
const CLOSE: char = '›';
const PLACEHOLDER: &str = "not shown";

/// The escape sequences of ECMA-48: control sequences such as colours, commands such as hyperlinks, and short ones.
static ESCAPES: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(\x1b\[|\x9b)[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(\x07|\x1b\\)|\x1b[ -/]*[0-~]")
        .expect("the pattern is valid")
});

/// Removes escape sequences, and replaces other display controls with spaces.
pub(crate) fn plain_text(text: &str) -> String {
    ESCAPES.replace_all(text, "").replace(is_display_control, " ")
}

/// Quotes output for use in a message: `‹connection refused›`.
pub fn quoted(output: &str) -> String {
    let plain = plain_text(output).trim().replace(OPEN, "<").replace(CLOSE, ">");
    if plain.is_empty() { String::new() } else { format!("{OPEN}{plain}{CLOSE}") }
}

/// Hides the quoted output in a JSON document. A truncated quotation extends to the end of its string.
pub(crate) fn hidden(json: &str) -> String {
    let mut shown = String::with_capacity(json.len());
    let mut rest = json;
    while let Some((before, quoted)) = rest.split_once(OPEN) {
        shown.extend([before, "‹", PLACEHOLDER, "›"]);
        let mut is_escaped = false;
        let end = quoted.char_indices().find(|(_, letter)| {
            let ends = *letter == CLOSE || (*letter == '"' && !is_escaped);
            is_escaped = *letter == '\\' && !is_escaped;
            ends
        });
        rest = match end {
            Some((at, CLOSE)) => &quoted[at + CLOSE.len_utf8()..],
            Some((at, _)) => &quoted[at..],
            None => "",
        };
    }
    shown.push_str(rest);
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hiding_quoted_output_keeps_json_valid() {
        let why = |output: &str| format!("it ended with exit code 1: {}; tried again", quoted(output));
        assert_eq!(quoted("  \n"), "");
        for output in ["pw=x", "a \"b\" \\", "a › b ‹", "\u{1b}[2Jx", "ä"] {
            let json = serde_json::json!({"why": why(output), "then": "\"‚\\"}).to_string();
            let shown: serde_json::Value = serde_json::from_str(&hidden(&json)).unwrap();
            assert_eq!(shown, serde_json::json!({"why": why("not shown"), "then": "\"‚\\"}), "{json}");
        }
        let cut = serde_json::json!(["x: ‹long \\\" and", "‹y› z"]).to_string();
        assert_eq!(hidden(&cut), "[\"x: ‹not shown›\",\"‹not shown› z\"]");
    }

    #[test]
    fn quoted_output_has_no_escape_sequences_or_controls() {
        let output = "\u{1b}[1;31mrot\u{1b}(B\u{9b}0m \u{1b}]8;;file:///x\u{7}grün\u{202e}!";
        assert_eq!(quoted(output), "‹rot grün !›");
    }
}

//! The parser for keepalived.conf, which consists of lines of words and blocks in braces.

use std::cell::Cell;

use super::expand::expand;
use crate::import::{NESTING_MAX, Unread};

/// The maximum number of distinct `@HOST` names in a file.
pub(crate) const HOSTS_MAX: usize = 64;

/// A line, with the block that belongs to it. It records how many of its words the translation has consumed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directive {
    pub line: usize,
    pub words: Vec<String>,
    pub block: Vec<Directive>,
    consumed: Cell<usize>,
}

impl Directive {
    /// Its first word.
    pub(crate) fn keyword(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// Its second word.
    pub fn value(&self) -> &str {
        self.words.get(1).map_or("", String::as_str)
    }

    /// Marks its first words as consumed.
    pub(crate) fn consume(&self, words: usize) -> &Self {
        self.consumed.set(self.consumed.get().max(words.min(self.words.len())));
        self
    }

    /// The words that are not consumed.
    pub fn rest(&self) -> &[String] {
        &self.words[self.consumed.get()..]
    }

    pub fn all<'e>(&'e self, keyword: &str) -> impl DoubleEndedIterator<Item = &'e Directive> {
        self.block.iter().filter(move |directive| directive.keyword() == keyword)
    }

    /// The last line with this keyword in the block, which overrides earlier ones.
    pub fn last(&self, keyword: &str) -> Option<&Directive> {
        self.all(keyword).next_back()
    }

    /// Parses the word after this keyword, and consumes both if it is valid.
    pub fn read<'e, T>(&'e self, keyword: &str, parse: impl Fn(&'e str) -> Option<T>) -> Option<T> {
        let line = self.last(keyword)?;
        let value = parse(line.words.get(1)?)?;
        line.consume(2);
        Some(value)
    }

    pub fn word(&self, keyword: &str) -> Option<&str> {
        self.read(keyword, Some)
    }

    /// Consumes a keyword that has no value, and returns whether it is there.
    pub fn flag(&self, keyword: &str) -> bool {
        self.last(keyword).map(|line| line.consume(1)).is_some()
    }

    /// The lines in blocks of that keyword. The caller consumes them.
    pub fn listed<'e>(&'e self, keyword: &'e str) -> impl Iterator<Item = &'e Directive> {
        self.all(keyword).flat_map(|directive| &directive.consume(1).block)
    }
}

/// Reads a file as keepalived does on the machine of that name.
pub fn read(file: &str, text: &str, host: &str) -> Result<Vec<Directive>, Unread> {
    let broken = |line, what: &str| Unread::Broken { file: file.to_owned(), line, what: what.to_owned() };
    let mut open: Vec<Vec<Directive>> = vec![Vec::new()];
    for (line, text) in expand(text, host).map_err(|(line, what)| broken(line, &what))? {
        let mut is_new = true;
        for token in tokens(&text) {
            let inner = open.last_mut().ok_or_else(|| broken(line, "unmatched closing brace"))?;
            match token {
                Token::Open => {
                    if inner.is_empty() {
                        return Err(broken(line, "this block has no keyword before it"));
                    }
                    if open.len() > NESTING_MAX {
                        return Err(broken(line, &format!("blocks are nested more than {NESTING_MAX} deep")));
                    }
                    open.push(Vec::new());
                    is_new = true;
                }
                Token::Close => {
                    let block = open.pop().unwrap_or_default();
                    let owner = open.last_mut().and_then(|outer| outer.last_mut());
                    owner.ok_or_else(|| broken(line, "unmatched closing brace"))?.block.extend(block);
                    is_new = true;
                }
                Token::Word(word) if is_new => {
                    inner.push(Directive { line, words: vec![word], ..Directive::default() });
                    is_new = false;
                }
                Token::Word(word) => {
                    inner.last_mut().into_iter().for_each(|directive| directive.words.push(word.clone()))
                }
            }
        }
    }
    if open.len() > 1 {
        let last = open[open.len() - 2].last().map_or(1, |directive| directive.line);
        return Err(broken(last, "the block that begins here is never closed"));
    }
    Ok(open.pop().unwrap_or_default())
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Open,
    Close,
}

/// The hosts in conditions such as `@lb1` or the negated `@^lb1`, each with the line of its first use.
pub fn hosts(text: &str) -> Vec<(usize, &str)> {
    let mut found: Vec<(usize, &str)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let word = line.split_whitespace().next().and_then(|word| word.strip_prefix('@'));
        let host = word.map(|host| host.trim_start_matches('^')).filter(|host| !host.is_empty());
        if let Some(host) = host.filter(|host| found.iter().all(|(_, known)| known != host)) {
            found.push((index + 1, host));
        }
        if found.len() > HOSTS_MAX {
            break;
        }
    }
    found
}

/// The words and braces of a line. Quotes can begin within a word, and a backslash within them escapes a character.
fn tokens(line: &str) -> Vec<Token> {
    let mut found = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let finish = |word: &mut Option<String>| {
        word.take().map(|word| Token::Word(word.replace("${_HASH}", "#").replace("${_BANG}", "!")))
    };
    let mut characters = line.chars();
    while let Some(c) = characters.next() {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (Some(_), '\\') => word.get_or_insert_default().extend(characters.next().map(unescaped)),
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            // Braces need no surrounding space, as in `VI_1{` and `chk}`, but an undefined `${NAME}` stays in its word.
            (None, '{') if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                let name = characters.by_ref().take_while(|c| *c != '}');
                word.get_or_insert_default().extend(['{'].into_iter().chain(name).chain(['}']));
            }
            (None, '{' | '}') => {
                found.extend(finish(&mut word));
                found.push(if c == '{' { Token::Open } else { Token::Close });
            }
            (None, _) if c.is_whitespace() => found.extend(finish(&mut word)),
            _ => word.get_or_insert_default().push(c),
        }
    }
    found.extend(finish(&mut word));
    found
}

fn unescaped(c: char) -> char {
    match c {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_lines_comments_and_quotes_are_read_as_people_write_them() {
        let text = "! a comment\n$VIP=10.0.0.1/24\nvrrp_script chk{\n script \"ss -ltn | grep '# 80'\" # why\n}\n\
                    vrrp_instance VI_1\n{\n track_script { chk }\n virtual_ipaddress {\n  $VIP dev eth0\n  10.0.0.2/24\n }\n}\n";
        let read = read("k", text, "k").unwrap();
        assert_eq!(read.len(), 2);
        assert_eq!(read[0].words, ["vrrp_script", "chk"]);
        assert_eq!(read[0].last("script").map(Directive::value), Some("ss -ltn | grep '# 80'"));
        assert_eq!(read[1].listed("track_script").map(Directive::keyword).collect::<Vec<_>>(), ["chk"]);
        let addresses: Vec<_> =
            read[1].listed("virtual_ipaddress").map(|directive| (directive.line, directive.words.join(" "))).collect();
        assert_eq!(addresses, [(10, "10.0.0.1/24 dev eth0".to_owned()), (11, "10.0.0.2/24".to_owned())]);
    }

    #[test]
    fn parameters_sequences_and_quotes_follow_keepaliveds_manual() {
        for (text, expected) in [
            ("$A=1.${B}\n$B=0\nx ${A}\n$B=7 # seven\nx $A", &["x|1.0", "x|1.7"][..]),
            ("$M= \\\n a $N \\\n @k b \\\n @other c\n$N=1\n$M", &["a|1", "b"]),
            ("~SEQ(i, 2) ~SEQx(j, 0x0b, -1, 0x0a) ${i}:${j}", &["1:b", "1:a", "2:b", "2:a"]),
            ("~LST({A, B}, {1,2},{3,4}) $A $B\n~LST(C, x, y) $C", &["1|2", "3|4", "x", "y"]),
            (r#"s "sh -c \"a # b\"" a" b "c ${_HASH}${NONE}!comment"#, &[r#"s|sh -c "a # b"|a b c|#${NONE}"#]),
        ] {
            let lines: Vec<String> = read("k", text, "k").unwrap().iter().map(|line| line.words.join("|")).collect();
            assert_eq!(lines, expected, "{text}");
        }
    }

    #[test]
    fn host_condition_applies_only_to_that_host() {
        let text = "@a $P=150\n@b $P=90\nv x {\n @a p $P\n @b p $P\n @^a q\n}\n";
        assert_eq!(hosts(text), [(1, "a"), (2, "b")]);
        let words = |host| {
            let block = read("k", text, host).unwrap().remove(0).block;
            block.into_iter().map(|line| (line.line, line.words.join(" "))).collect::<Vec<_>>()
        };
        assert_eq!(words("a"), [(4, "p 150".to_owned())]);
        assert_eq!(words("b"), [(5, "p 90".to_owned()), (6, "q".to_owned())]);
        assert_eq!(words("c"), [(6, "q".to_owned())]);
    }

    #[test]
    fn deep_nesting_and_exponential_variables_are_refused_with_their_line() {
        let doubling: String = (0..32).map(|at| format!("$V{}=${{V{at}}}${{V{at}}}\n", at + 1)).collect();
        for (text, line) in [
            ("a {\n".repeat(200_000), 33),
            (format!("$V0=x\n{doubling}a ${{V32}}\n"), 34),
            ("$A=$A\n$A".to_owned(), 2),
            ("~SEQ(i, 9999999999)".to_owned(), 1),
        ] {
            let Err(Unread::Broken { line: reported, .. }) = read("k", &text, "k") else { panic!("line {line}") };
            assert_eq!(reported, line);
        }
    }

    #[test]
    fn unbalanced_brace_is_reported_with_its_line() {
        for (text, line) in [("a {\n b\n", 1), ("a\n}\n}\n", 2), ("{\n}", 1)] {
            let Err(Unread::Broken { line: reported, .. }) = read("k", text, "k") else { panic!("{text}") };
            assert_eq!(reported, line, "{text}");
        }
    }
}

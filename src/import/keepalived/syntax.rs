//! keepalived's own format: words in lines, and blocks in braces.

use crate::import::Unread;

const NESTING_MAX: usize = 32;
/// How much text all variables of a file may insert together.
const EXPANSION_MAX_BYTES: usize = 1 << 20;

/// A line, with the block that belongs to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directive {
    pub line: usize,
    pub words: Vec<String>,
    pub block: Vec<Directive>,
}

impl Directive {
    /// Its first word.
    pub fn keyword(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// What follows the first word.
    pub fn value(&self) -> String {
        self.words[1.min(self.words.len())..].join(" ")
    }

    /// The last line of that keyword in its block: a later one overrides.
    pub fn last(&self, keyword: &str) -> Option<&Directive> {
        self.block.iter().rev().find(|directive| directive.keyword() == keyword)
    }

    /// The word behind that keyword.
    pub fn word(&self, keyword: &str) -> Option<&str> {
        self.last(keyword)?.words.get(1).map(String::as_str)
    }

    /// Everything that stands in blocks of that keyword.
    pub fn listed<'e>(&'e self, keyword: &'e str) -> impl Iterator<Item = &'e Directive> {
        self.block.iter().filter(move |directive| directive.keyword() == keyword).flat_map(|directive| &directive.block)
    }
}

/// Reads a file as keepalived does on the machine of that name.
pub fn read(file: &str, text: &str, host: &str) -> Result<Vec<Directive>, Unread> {
    let broken = |line, what: &str| Unread::Broken { file: file.to_owned(), line, what: what.to_owned() };
    let mut open: Vec<Vec<Directive>> = vec![Vec::new()];
    for (line, tokens) in lines(text, host) {
        let mut is_new = true;
        for token in tokens {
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
                    inner.push(Directive { line, words: vec![word], block: Vec::new() });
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
    defined(open.pop().unwrap_or_default())
        .map_err(|line| broken(line, &format!("variables expand to more than {EXPANSION_MAX_BYTES} bytes")))
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Open,
    Close,
}

/// The machines that a file has lines of their own for, each with the first: `@lb1 priority 150`, or `@^lb1` for all others.
pub fn hosts(text: &str) -> Vec<(usize, &str)> {
    let mut found: Vec<(usize, &str)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let word = line.split_whitespace().next().and_then(|word| word.strip_prefix('@'));
        let host = word.map(|host| host.trim_start_matches('^')).filter(|host| !host.is_empty());
        if let Some(host) = host.filter(|host| found.iter().all(|(_, known)| known != host)) {
            found.push((index + 1, host));
        }
    }
    found
}

/// Whether a line counts there, by its first word.
fn is_for(host: &str, first: Option<&Token>) -> bool {
    let Some(Token::Word(word)) = first else { return true };
    match (word.strip_prefix("@^"), word.strip_prefix('@')) {
        (Some(other), _) => other != host,
        (None, Some(one)) => one == host,
        (None, None) => true,
    }
}

/// Every line's words. A comment begins with `#` or `!`, and a line that ends in a backslash goes on in the next.
fn lines(text: &str, host: &str) -> Vec<(usize, Vec<Token>)> {
    let mut found: Vec<(usize, Vec<Token>)> = Vec::new();
    let mut goes_on = false;
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_end();
        let (line, continued) = line.strip_suffix('\\').map_or((line, false), |line| (line, true));
        let mut tokens = tokens(line);
        if !is_for(host, tokens.first()) {
            tokens.clear();
        }
        if matches!(tokens.first(), Some(Token::Word(word)) if word.starts_with('@')) {
            tokens.remove(0);
        }
        match found.last_mut().filter(|_| goes_on) {
            Some((_, before)) => before.extend(tokens),
            None => found.push((index + 1, tokens)),
        }
        goes_on = continued;
    }
    found
}

fn tokens(line: &str) -> Vec<Token> {
    let mut found = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '#' | '!' => break,
            '{' | '}' => {
                found.push(if first == '{' { Token::Open } else { Token::Close });
                1
            }
            '"' | '\'' => {
                let inner = &rest[1..];
                let length = inner.find(first).unwrap_or(inner.len());
                found.push(Token::Word(inner[..length].to_owned()));
                (length + 2).min(rest.len())
            }
            _ => {
                let length = rest.find(char::is_whitespace).unwrap_or(rest.len());
                let word = &rest[..length];
                // `VI_1{` and `chk}` are written so; `${NAME}` is a word.
                let length = match word.find(['{', '}']) {
                    Some(brace) if !word.contains("${") => brace,
                    _ => length,
                };
                found.push(Token::Word(rest[..length].to_owned()));
                length
            }
        };
        rest = rest[end..].trim_start();
    }
    found
}

/// Puts in what `$NAME=value` lines define. The error is the line at which the limit is exceeded.
fn defined(directives: Vec<Directive>) -> Result<Vec<Directive>, usize> {
    let mut budget = EXPANSION_MAX_BYTES;
    let mut names: Vec<(String, String)> = Vec::new();
    let mut rest = Vec::new();
    for mut directive in directives {
        match directive.keyword().strip_prefix('$').and_then(|word| word.split_once('=')) {
            Some((name, value)) => {
                let value = [value.to_owned(), directive.value()].join(" ");
                names.push((name.to_owned(), value.trim().to_owned()));
            }
            None => {
                put_in(&mut directive, &names, &mut budget)?;
                rest.push(directive);
            }
        }
    }
    Ok(rest)
}

fn put_in(directive: &mut Directive, names: &[(String, String)], budget: &mut usize) -> Result<(), usize> {
    for word in directive.words.iter_mut().filter(|word| word.contains('$')) {
        for (name, value) in names.iter().rev() {
            let (braced, bare) = (format!("${{{name}}}"), format!("${name}"));
            let uses = word.matches(&braced).count() + usize::from(word.contains(&bare));
            *budget = budget.checked_sub(uses.saturating_mul(value.len())).ok_or(directive.line)?;
            *word = word.replace(&braced, value);
            // `$VIP/24`, but not `$VIP2`.
            let ends = |rest: &str| !rest.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
            if let Some((before, rest)) = word.split_once(&bare).filter(|(_, rest)| ends(rest)) {
                *word = format!("{before}{value}{rest}");
            }
        }
    }
    directive.block.iter_mut().try_for_each(|inner| put_in(inner, names, budget))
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
        assert_eq!(read[0].last("script").map(Directive::value).as_deref(), Some("ss -ltn | grep '# 80'"));
        assert_eq!(read[1].listed("track_script").map(Directive::keyword).collect::<Vec<_>>(), ["chk"]);
        let addresses: Vec<_> =
            read[1].listed("virtual_ipaddress").map(|directive| (directive.line, directive.words.join(" "))).collect();
        assert_eq!(addresses, [(10, "10.0.0.1/24 dev eth0".to_owned()), (11, "10.0.0.2/24".to_owned())]);
    }

    #[test]
    fn a_line_for_one_machine_counts_there_alone() {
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
        for (text, line) in [("a {\n".repeat(200_000), 33), (format!("$V0=x\n{doubling}a ${{V32}}\n"), 34)] {
            let Err(Unread::Broken { line: told, .. }) = read("k", &text, "k") else { panic!("line {line}") };
            assert_eq!(told, line);
        }
    }

    #[test]
    fn a_brace_too_many_or_too_few_is_told_with_its_line() {
        for (text, line) in [("a {\n b\n", 1), ("a\n}\n}\n", 2), ("{\n}", 1)] {
            let Err(Unread::Broken { line: told, .. }) = read("k", text, "k") else { panic!("{text}") };
            assert_eq!(told, line, "{text}");
        }
    }
}

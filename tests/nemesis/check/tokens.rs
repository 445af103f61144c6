//! Check 2: the tokens of a package only rise, and no token is ever used by two nodes.

use std::collections::BTreeMap;

use pkgctl::lab::{Life, Moment};

/// The node and time of each token's first use.
#[derive(Default)]
pub struct Tokens(BTreeMap<u64, (String, Moment)>);

impl Tokens {
    /// Adds and checks the records of a package's programs. A record may be passed more than once.
    pub fn check(&mut self, lives: &[Life]) -> Result<(), String> {
        for life in lives {
            let Some(first) = life.beats.first() else { continue };
            let (node, since) = self.0.entry(life.token).or_insert_with(|| (life.node.clone(), *first));
            if *node != life.node {
                return Err(format!("token {} was used by {node} and by {}", life.token, life.node));
            }
            *since = (*since).min(*first);
        }
        let mut earlier: Option<(&u64, &(String, Moment))> = None;
        for (token, user) in &self.0 {
            if let Some((smaller, before)) = earlier.filter(|(_, before)| before.1 > user.1) {
                return Err(format!(
                    "token {smaller} was first used by {} after token {token} by {}: {:?} and {:?}",
                    before.0, user.0, before.1, user.1
                ));
            }
            earlier = Some((token, user));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(node: &str, token: u64, first: u64) -> Life {
        Life { node: node.to_owned(), token, pid: 1, beats: vec![Moment(first)], forgotten: 0 }
    }

    #[test]
    fn rising_tokens_and_restarts_with_the_same_token_pass() {
        let mut tokens = Tokens::default();
        tokens.check(&[life("n1", 5, 10), life("n1", 5, 20)]).unwrap();
        tokens.check(&[life("n1", 5, 20), life("n2", 7, 30)]).unwrap();
    }

    #[test]
    fn shared_and_decreasing_tokens_are_caught() {
        let mut tokens = Tokens::default();
        assert!(tokens.check(&[life("n1", 5, 10), life("n2", 5, 20)]).is_err());
        let mut tokens = Tokens::default();
        tokens.check(&[life("n1", 7, 10)]).unwrap();
        assert!(tokens.check(&[life("n2", 5, 20)]).is_err());
    }
}

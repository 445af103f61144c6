//! The highest released and highest seen fencing token of each package (rule 20). They are not persisted, because a
//! keeper's resources and session end with it.

use std::collections::BTreeMap;

use crate::engine::Token;
use crate::engine::lease::{Rule, Rules};
use crate::engine::model::command::PACKAGES_MAX;
use crate::package::PackageName;

/// The keeper does not learn of deletions. Beyond this many packages, it drops the lowest released token.
const RELEASED_MAX: usize = 2 * PACKAGES_MAX;

#[derive(Clone, Debug, Default)]
pub struct Tokens {
    released: BTreeMap<PackageName, Token>,
    largest: BTreeMap<PackageName, Token>,
    /// The highest token that was dropped. It counts as released for every package without a record, because all packages
    /// take their tokens from one rising sequence.
    dropped: Option<Token>,
    rules: Rules,
}

impl Tokens {
    /// An empty record that enforces `rules`.
    pub fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Restores the tokens after an in-place upgrade.
    pub fn resume(
        released: BTreeMap<PackageName, Token>,
        largest: BTreeMap<PackageName, Token>,
        dropped: Option<Token>,
    ) -> Self {
        Self { released, largest, dropped, ..Self::default() }
    }

    /// Checks the token of a start and records it as seen.
    ///
    /// # Errors
    /// The token is stale.
    pub fn admit(&mut self, package: &PackageName, token: Token) -> Result<(), String> {
        let dropped = if self.largest.contains_key(package) { None } else { self.dropped };
        if let Some(released) = self.released.get(package).copied().or(dropped).filter(|released| token <= *released) {
            return Err(format!(
                "fencing token {token} of '{package}' is stale: this node has already released token {released}"
            ));
        }
        if let Some(largest) = self.largest.get(package).filter(|largest| token < **largest) {
            return Err(format!(
                "fencing token {token} of '{package}' is stale: this node has already seen token {largest}"
            ));
        }
        self.largest.insert(package.clone(), token);
        Ok(())
    }

    /// Records a token as released; a smaller one changes nothing.
    pub fn release(&mut self, package: &PackageName, token: Token) {
        if !self.rules.hold(Rule::ReleasedToken) {
            return;
        }
        for map in [&mut self.released, &mut self.largest] {
            let known = map.entry(package.clone()).or_default();
            *known = token.max(*known);
        }
        if self.released.len() > RELEASED_MAX {
            self.drop_lowest();
        }
    }

    fn drop_lowest(&mut self) {
        let Some((package, &token)) = self.released.iter().min_by_key(|(_, token)| **token) else { return };
        let package = package.clone();
        self.released.remove(&package);
        // A larger token is in use, and excludes the released one.
        if self.largest.get(&package) == Some(&token) {
            self.largest.remove(&package);
        }
        self.dropped = self.dropped.max(Some(token));
    }

    pub fn dropped(&self) -> Option<Token> {
        self.dropped
    }

    /// Released token per package.
    pub fn released(&self) -> &BTreeMap<PackageName, Token> {
        &self.released
    }

    /// Largest token seen per package.
    pub fn largest(&self) -> &BTreeMap<PackageName, Token> {
        &self.largest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_at_or_below_a_released_one_is_refused() {
        let (mut tokens, p) = (Tokens::default(), PackageName::new("p").unwrap());
        assert!(tokens.admit(&p, Token(5)).is_ok());
        assert!(tokens.admit(&p, Token(5)).is_ok(), "a second resource of the same ownership");
        tokens.release(&p, Token(5));
        assert!(tokens.admit(&p, Token(5)).is_err());
        assert!(tokens.admit(&p, Token(4)).is_err());
        assert!(tokens.admit(&p, Token(6)).is_ok());
    }

    #[test]
    fn a_token_below_the_largest_seen_is_refused_although_nothing_was_released() {
        let (mut tokens, p) = (Tokens::default(), PackageName::new("p").unwrap());
        tokens.admit(&p, Token(9)).unwrap();
        assert!(tokens.admit(&p, Token(8)).is_err());
        assert!(tokens.admit(&PackageName::new("q").unwrap(), Token(1)).is_ok(), "another package");
    }

    #[test]
    fn an_older_release_does_not_lower_what_was_released() {
        let (mut tokens, p) = (Tokens::default(), PackageName::new("p").unwrap());
        tokens.release(&p, Token(7));
        tokens.release(&p, Token(3));
        assert!(tokens.admit(&p, Token(7)).is_err());
    }

    #[test]
    fn old_records_are_dropped_but_their_tokens_stay_stale_and_a_running_package_can_restart() {
        let name = |number| PackageName::new(format!("p{number}")).unwrap();
        let mut tokens = Tokens::default();
        tokens.release(&name(0), Token(1));
        tokens.admit(&name(0), Token(2)).unwrap();
        let deleted = 3..2 * RELEASED_MAX as u64;
        for number in deleted.clone() {
            tokens.release(&name(number), Token(number));
        }
        assert_eq!([tokens.released().len(), tokens.largest().len()], [RELEASED_MAX, RELEASED_MAX + 1]);

        let mut tokens = Tokens::resume(tokens.released().clone(), tokens.largest().clone(), tokens.dropped());
        assert!(deleted.clone().all(|number| tokens.admit(&name(number), Token(number)).is_err()));
        assert!(tokens.admit(&name(0), Token(1)).is_err());
        assert!(tokens.admit(&name(0), Token(2)).is_ok());
        assert!(tokens.admit(&name(3), Token(deleted.end)).is_ok());
    }
}

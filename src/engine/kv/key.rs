//! A key: a path of names.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Maximum length of a key.
pub(crate) const KEY_MAX_BYTES: usize = 1024;

/// A path of names separated by `/`, such as `app/db/url`. Keys are ordered bytewise.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Key(Arc<str>);

/// An invalid key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{given}' is not a valid key: {why}")]
pub struct BadKey {
    /// The input, truncated if it is long.
    pub given: String,
    /// The problem and its remedy.
    pub why: String,
}

impl Key {
    /// Validates a key, after removing one leading `/`.
    ///
    /// # Errors
    /// [`BadKey`] names the violated rule.
    pub fn new(given: &str) -> Result<Self, BadKey> {
        let path = given.trim_prefix('/');
        check(path).map_err(|why| BadKey { given: given.chars().take(80).collect(), why })?;
        Ok(Self(path.into()))
    }

    /// The immediate successor in key order: a space is the smallest allowed character. The result may exceed the
    /// length limit by one byte.
    pub(super) fn next(&self) -> Self {
        Self(format!("{self} ").into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn check(path: &str) -> Result<(), String> {
    if path.is_empty() {
        return Err("specify at least one name, such as app/url".to_owned());
    }
    if path.len() > KEY_MAX_BYTES {
        return Err(format!("it has {} bytes; the limit is {KEY_MAX_BYTES}", path.len()));
    }
    if path.chars().any(char::is_control) {
        return Err("line breaks and other control characters are not allowed".to_owned());
    }
    if path.split('/').any(str::is_empty) {
        return Err("use one / between two names and none at the end".to_owned());
    }
    if path.split('/').any(|name| name == "." || name == "..") {
        return Err("'.' and '..' are not allowed as names, because HTTP clients remove them from URLs".to_owned());
    }
    Ok(())
}

impl TryFrom<String> for Key {
    type Error = BadKey;

    fn try_from(given: String) -> Result<Self, BadKey> {
        Self::new(&given)
    }
}

impl std::str::FromStr for Key {
    type Err = BadKey;

    fn from_str(given: &str) -> Result<Self, BadKey> {
        Self::new(given)
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.0.as_ref().to_owned()
    }
}

impl std::borrow::Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

//! The shared secret for introductions. An operator copies its file to each node.
//!
//! The secret is 256 random bits and never a password, so a proof cannot be used to guess it. The file contains
//! `pkgctl-secret1_`, then the bytes and a checksum in base64url. The checksum distinguishes a truncated or
//! hand-written file from a different secret.

use std::fmt;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::hmac;

use super::proof::BYTES;
use crate::net::identity::{IdentityError, files};
use crate::net::random;
use crate::package::pasted;

const PREFIX: &str = "pkgctl-secret1_";
const CHECKSUM_BYTES: usize = 4;
const TEXT_MAX_BYTES: usize = 200;
/// Mode of the file.
pub(crate) const SECRET_MODE: u32 = files::KEY_MODE;

/// The secret. Its `Debug` shows nothing.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedSecret([u8; BYTES]);

/// Why the secret file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Another user can read the file or owns it.
    #[error(
        "{path} is not private: {why}. The secret was not used. Run `chmod 0600 {path}`, and `chown` it to the user \
         that runs pkgctl; if it may have been read, create a new one with `pkgctl cluster secret --renew` and copy it \
         to every node"
    )]
    Exposed { path: PathBuf, why: String },
    #[error(
        "{path} does not contain a complete pkgctl secret: copy the file again from the node where `pkgctl cluster \
         secret` created it"
    )]
    Damaged { path: PathBuf },
    #[error("cannot {what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl SharedSecret {
    /// Why a member does not use the secret that it had during a CA rotation.
    pub(crate) const RETIRED: &str = "the shared secret was retired by `pkgctl cluster rotate-ca`; create a new one with `pkgctl \
        cluster secret --renew` and copy it to every node";

    /// Generates a random secret.
    ///
    /// # Panics
    /// When the kernel gives no random numbers.
    pub fn generate() -> Self {
        Self(random::bytes())
    }

    pub fn of(bytes: [u8; BYTES]) -> Self {
        Self(bytes)
    }

    pub(super) fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }

    /// A fingerprint of eight hex digits, with which operators compare the secrets of two nodes.
    pub fn mark(&self) -> String {
        let mark = hmac::sign(&self.key(), b"pkgctl secret: its mark for people");
        hex::encode(&mark.as_ref()[..4])
    }

    /// The content of the secret file.
    pub fn text(&self) -> String {
        let bytes = [&self.0[..], &checksum(&self.0)].concat();
        format!("{PREFIX}{}\n", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Reads the secret, or returns `None` if the file does not exist. Permissions are checked on the open file.
    ///
    /// # Errors
    /// [`SecretError`].
    pub fn read(path: &Path) -> Result<Option<Self>, SecretError> {
        match files::read_private(path).map_err(|error| of_file(path, error))? {
            None => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|NotASecret| SecretError::Damaged { path: path.into() }),
        }
    }

    /// Generates a secret and writes it to `path`, replacing any existing file.
    ///
    /// # Errors
    /// [`SecretError::Io`].
    pub fn make(path: &Path) -> Result<Self, SecretError> {
        let secret = Self::generate();
        secret.keep(path)?;
        Ok(secret)
    }

    /// Writes the secret atomically, creating the directory if necessary.
    ///
    /// # Errors
    /// [`SecretError::Io`].
    pub fn keep(&self, path: &Path) -> Result<(), SecretError> {
        let dir = path.parent().unwrap_or(Path::new("/"));
        let made = DirBuilder::new().recursive(true).mode(0o755).create(dir);
        made.map_err(|source| SecretError::Io { what: "make", path: dir.into(), source })?;
        files::write(dir, path, self.text().as_bytes(), SECRET_MODE).map_err(|error| of_file(path, error))
    }
}

fn of_file(path: &Path, error: IdentityError) -> SecretError {
    match error {
        IdentityError::Io { what, path, source } => SecretError::Io { what, path, source },
        IdentityError::Exposed { mode, .. } => {
            SecretError::Exposed { path: path.into(), why: format!("its mode is {mode:04o}") }
        }
        IdentityError::Owner { owner, me, .. } => SecretError::Exposed {
            path: path.into(),
            why: format!("it belongs to user {owner}, but pkgctl is running as user {me}"),
        },
        IdentityError::Incomplete { .. }
        | IdentityError::Certificate { .. }
        | IdentityError::Key { .. }
        | IdentityError::Request { .. } => SecretError::Damaged { path: path.into() },
    }
}

/// Whether the secret file exists. An unreadable file counts as existing.
pub fn is_there(path: &Path) -> bool {
    match File::open(path) {
        Ok(_) => true,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&digest(&SHA256, bytes).as_ref()[..CHECKSUM_BYTES]);
    sum
}

/// The text is not a valid secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotASecret;

impl FromStr for SharedSecret {
    type Err = NotASecret;

    fn from_str(text: &str) -> Result<Self, NotASecret> {
        let text = pasted::word(text);
        if text.len() > TEXT_MAX_BYTES {
            return Err(NotASecret);
        }
        let encoded = text.strip_prefix(PREFIX).ok_or(NotASecret)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| NotASecret)?;
        let (bytes, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(NotASecret)?;
        let secret = bytes.try_into().map_err(|_| NotASecret)?;
        if checksum(bytes) == *sum { Ok(Self(secret)) } else { Err(NotASecret) }
    }
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecret(..)")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_round_trips_through_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etc/pkgctl/secret");
        assert!(SharedSecret::read(&path).unwrap().is_none() && !is_there(&path));
        let made = SharedSecret::make(&path).unwrap();
        assert_eq!(SharedSecret::read(&path).unwrap(), Some(made.clone()));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
        assert_ne!(SharedSecret::make(&path).unwrap(), made);
        assert_eq!((made.mark().len(), format!("{made:?}").as_str()), (8, "SharedSecret(..)"));
    }

    #[test]
    fn a_file_that_others_can_read_or_that_holds_something_else_is_refused_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let text = SharedSecret::make(&path).unwrap().text();
        for mode in [0o640, 0o604] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let refused = SharedSecret::read(&path).unwrap_err().to_string();
            assert!(refused.contains("chmod 0600") && refused.contains(&format!("{mode:04o}")), "{refused}");
        }
        fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
        assert!(SharedSecret::read(&path).unwrap().is_some(), "narrower is as good");
        for other in ["", "hunter2", &text[..text.len() - 3], &text.replace("secret1", "secret2"), &text.repeat(9)] {
            fs::remove_file(&path).unwrap();
            fs::write(&path, other).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            assert_matches!(SharedSecret::read(&path), Err(SecretError::Damaged { .. }), "{other}");
        }
    }

    #[test]
    fn every_altered_character_is_noticed() {
        let text = SharedSecret::of([0x5a; BYTES]).text();
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let other = String::from_utf8(bytes).unwrap();
            assert_eq!(other.parse::<SharedSecret>(), Err(NotASecret), "{at}");
        }
    }
}

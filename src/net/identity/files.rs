//! Where a node keeps its identity: a 0700 directory with `node.key` (0600), `node.crt` and `ca.crt`.
//!
//! The key is written before a certificate is requested, and `node.crt` last, so its presence implies the other files.
//! Each write syncs a new file, renames it into place and syncs the directory.
//!
//! A CA rotation replaces these files together, and adds `other-ca.crt` while two CAs are accepted. It first writes their contents
//! to `pending.json`, which takes precedence until it is removed, so that a crash leaves the old or the new identity.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};

use super::credentials::CertificateFacts;
use super::{Credentials, IdentityError, PrivateKey};
use crate::atomic_file::AtomicFile;
use crate::bounded::{self, Limit};

/// Mode of the directory.
pub(crate) const DIR_MODE: u32 = 0o700;
/// Mode of the key.
pub(crate) const KEY_MODE: u32 = 0o600;
/// The size limit for a file with a key, certificates or a secret.
pub(crate) const PEM_LIMIT: Limit = Limit { of: "the file", bytes: 64 << 10 };
const CERTIFICATE_MODE: u32 = 0o644;

/// The contents of a node's identity files, in PEM.
#[derive(Serialize, Deserialize)]
pub(crate) struct IdentityFiles {
    pub key: String,
    pub certificate: String,
    #[serde(rename = "authority")]
    pub ca: String,
    #[serde(rename = "other_authority")]
    pub other_ca: Option<String>,
}

impl IdentityFiles {
    fn parse(&self) -> Result<Credentials, IdentityError> {
        let credentials = Credentials::parse(&self.certificate, &self.key, &self.ca)?;
        credentials.also_trusting(self.other_ca.as_deref())
    }
}

/// A node's identity on disk.
#[derive(Clone, Debug)]
pub struct IdentityDir {
    dir: PathBuf,
}

impl IdentityDir {
    /// Creates the directory, or checks that only this user can access it.
    ///
    /// # Errors
    /// [`IdentityError::Exposed`], [`IdentityError::Owner`] or [`IdentityError::Io`].
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, IdentityError> {
        let dir = dir.into();
        private_dir(&dir)?;
        Ok(Self { dir })
    }

    fn key_file(&self) -> PathBuf {
        self.dir.join("node.key")
    }

    fn certificate_file(&self) -> PathBuf {
        self.dir.join("node.crt")
    }

    fn ca_file(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    fn other_ca_file(&self) -> PathBuf {
        self.dir.join("other-ca.crt")
    }

    fn pending_file(&self) -> PathBuf {
        self.dir.join("pending.json")
    }

    /// Loads the node's key, or creates it if there is none. A repeated join therefore uses the same key.
    ///
    /// # Errors
    /// The key cannot be read or written, or other users can access it.
    pub fn key(&self) -> Result<PrivateKey, IdentityError> {
        if let Some(pem) = read_private(&self.key_file())? {
            return PrivateKey::parse(&pem);
        }
        let key = PrivateKey::generate();
        write(&self.dir, &self.key_file(), key.pem().as_bytes(), KEY_MODE)?;
        Ok(key)
    }

    /// Stores the issued certificate and the CA certificate.
    ///
    /// # Errors
    /// They do not match the key or cannot be written.
    pub fn store(&self, certificate_pem: &str, authority_pem: &str) -> Result<Credentials, IdentityError> {
        let key = self.key()?;
        let credentials = Credentials::parse(certificate_pem, &key.pem(), authority_pem)?;
        write(&self.dir, &self.ca_file(), authority_pem.as_bytes(), CERTIFICATE_MODE)?;
        write(&self.dir, &self.certificate_file(), certificate_pem.as_bytes(), CERTIFICATE_MODE)?;
        Ok(credentials)
    }

    /// The node's identity, or none when it has not joined yet.
    ///
    /// # Errors
    /// A file is missing, is readable by other users, or does not match the rest.
    pub fn load(&self) -> Result<Option<Credentials>, IdentityError> {
        let Some(files) = self.contents()? else { return Ok(None) };
        files.parse().map(Some).map_err(|error| self.damaged(&self.culprit(&files), &error))
    }

    /// The unparsed identity, or none when the node has not joined yet.
    pub(crate) fn contents(&self) -> Result<Option<IdentityFiles>, IdentityError> {
        if let Some(pending) = self.pending()? {
            return Ok(Some(pending));
        }
        let Some(certificate) = read(&self.certificate_file())? else { return Ok(None) };
        let missing = |path| IdentityError::Incomplete { present: self.certificate_file(), missing: path };
        let key = read_private(&self.key_file())?.ok_or_else(|| missing(self.key_file()))?;
        let ca = read(&self.ca_file())?.ok_or_else(|| missing(self.ca_file()))?;
        Ok(Some(IdentityFiles { key, certificate, ca, other_ca: read(&self.other_ca_file())? }))
    }

    fn pending(&self) -> Result<Option<IdentityFiles>, IdentityError> {
        let path = self.pending_file();
        let pending = read_private(&path)?.map(|text| serde_json::from_str(&text)).transpose();
        pending.map_err(|error| self.damaged(&path, &error))
    }

    /// The file that is malformed by itself, or else the certificate, which then does not match the others.
    fn culprit(&self, files: &IdentityFiles) -> PathBuf {
        let is_malformed = |pem: &str| CertificateFacts::of_pem(pem).is_none();
        if PrivateKey::parse(&files.key).is_err() {
            self.key_file()
        } else if is_malformed(&files.ca) {
            self.ca_file()
        } else if files.other_ca.as_deref().is_some_and(is_malformed) {
            self.other_ca_file()
        } else {
            self.certificate_file()
        }
    }

    fn damaged(&self, path: &Path, error: &dyn std::error::Error) -> IdentityError {
        let why = format!(
            "{error}. Restore the file from a backup. Otherwise move {} away, run `pkgctl cluster remove` for this node \
             on another member, and join this node again",
            self.dir.parent().unwrap_or(&self.dir).display()
        );
        IdentityError::Io { what: "use", path: path.into(), source: io::Error::new(io::ErrorKind::InvalidData, why) }
    }

    /// Replaces the whole identity atomically.
    pub(crate) fn replace(&self, files: &IdentityFiles) -> Result<(), IdentityError> {
        files.parse()?;
        let json = serde_json::to_vec(files).expect("strings can be serialized");
        write(&self.dir, &self.pending_file(), &json, KEY_MODE)?;
        self.finish_replacement()
    }

    /// Completes a replacement that a crash has interrupted, if there is one.
    pub(crate) fn finish_replacement(&self) -> Result<(), IdentityError> {
        let Some(files) = self.pending()? else { return Ok(()) };
        write(&self.dir, &self.key_file(), files.key.as_bytes(), KEY_MODE)?;
        write(&self.dir, &self.ca_file(), files.ca.as_bytes(), CERTIFICATE_MODE)?;
        write(&self.dir, &self.certificate_file(), files.certificate.as_bytes(), CERTIFICATE_MODE)?;
        match &files.other_ca {
            Some(other) => write(&self.dir, &self.other_ca_file(), other.as_bytes(), CERTIFICATE_MODE)?,
            None => self.remove(self.other_ca_file())?,
        }
        self.remove(self.pending_file())
    }

    fn remove(&self, path: PathBuf) -> Result<(), IdentityError> {
        match fs::remove_file(&path) {
            Ok(()) => sync_dir(&self.dir),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(IdentityError::Io { what: "remove", path, source }),
        }
    }
}

/// Creates a directory, or checks that only this user can access it.
///
/// # Errors
/// [`IdentityError::Exposed`], [`IdentityError::Owner`] or [`IdentityError::Io`].
pub(crate) fn private_dir(dir: &Path) -> Result<(), IdentityError> {
    let made = DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir);
    made.map_err(|source| IdentityError::Io { what: "create", path: dir.into(), source })?;
    let found = fs::metadata(dir);
    let found = found.map_err(|source| IdentityError::Io { what: "inspect", path: dir.into(), source })?;
    check_private(dir, &found, DIR_MODE)
}

fn check_private(path: &Path, found: &fs::Metadata, wanted: u32) -> Result<(), IdentityError> {
    let me = geteuid().as_raw();
    if found.uid() != me {
        return Err(IdentityError::Owner { path: path.into(), owner: found.uid(), me });
    }
    let mode = found.mode() & 0o7777;
    if mode & !wanted != 0 {
        return Err(IdentityError::Exposed { path: path.into(), mode, wanted });
    }
    Ok(())
}

fn read(path: &Path) -> Result<Option<String>, IdentityError> {
    match bounded::read_text(path, PEM_LIMIT) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IdentityError::Io { what: "read", path: path.into(), source }),
    }
}

/// Reads a file that must be private to this user. Permissions are checked on the open file, which avoids a race.
pub(in crate::net) fn read_private(path: &Path) -> Result<Option<String>, IdentityError> {
    let fail = |what| move |source| IdentityError::Io { what, path: path.into(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(fail("read")(source)),
    };
    check_private(path, &file.metadata().map_err(fail("inspect"))?, KEY_MODE)?;
    bounded::read_open_text(&file, PEM_LIMIT).map(Some).map_err(fail("read"))
}

pub(in crate::net) fn write(dir: &Path, path: &Path, content: &[u8], mode: u32) -> Result<(), IdentityError> {
    let fail = |source| IdentityError::Io { what: "write", path: path.into(), source };
    let new = AtomicFile::new(path, mode).map_err(fail)?;
    new.file().write_all(content).map_err(fail)?;
    new.sync_and_commit().map_err(fail)?;
    sync_dir(dir)
}

fn sync_dir(dir: &Path) -> Result<(), IdentityError> {
    let synced = File::open(dir).and_then(|d| d.sync_all());
    synced.map_err(|source| IdentityError::Io { what: "sync", path: dir.into(), source })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::super::Authority;
    use super::*;
    use crate::engine::{ClusterId, NodeId};
    use crate::package::NodeName;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    fn joined(dir: &Path) -> IdentityDir {
        let identity = IdentityDir::open(dir.join("identity")).unwrap();
        let ca = Authority::create(ClusterId(1), "t").unwrap();
        let request = identity.key().unwrap().request();
        let certificate = ca.sign(&request, NodeId(7), &NodeName::new("n7").unwrap()).unwrap();
        identity.store(&certificate, ca.certificate_pem()).unwrap();
        identity
    }

    #[test]
    fn a_stored_identity_is_private_and_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let identity = joined(dir.path());
        assert_eq!(mode(&identity.dir), 0o700);
        assert_eq!(mode(&identity.key_file()), 0o600);
        let loaded = IdentityDir::open(&identity.dir).unwrap().load().unwrap().unwrap();
        assert_eq!(loaded.bearer().cluster, ClusterId(1));
        let left = fs::read_dir(&identity.dir).unwrap().count();
        assert_eq!(left, 3, "no temporary file stays behind");
    }

    #[test]
    fn a_node_that_has_not_joined_has_a_key_at_most() {
        let dir = tempfile::tempdir().unwrap();
        let identity = IdentityDir::open(dir.path().join("i")).unwrap();
        let first = identity.key().unwrap().pem();
        assert_eq!(identity.key().unwrap().pem(), first, "a repeated join shows the same key");
        assert!(identity.load().unwrap().is_none());
    }

    #[test]
    fn a_key_that_others_can_read_is_refused_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let identity = joined(dir.path());
        fs::set_permissions(identity.key_file(), Permissions::from_mode(0o640)).unwrap();
        let refused = identity.load().unwrap_err();
        assert_matches!(refused, IdentityError::Exposed { mode: 0o640, .. });
        assert!(refused.to_string().contains("chmod 0600"), "{refused}");
        fs::set_permissions(&identity.dir, Permissions::from_mode(0o755)).unwrap();
        assert_matches!(IdentityDir::open(&identity.dir), Err(IdentityError::Exposed { wanted: 0o700, .. }));
    }

    #[test]
    fn a_symbolic_link_is_judged_by_the_mode_of_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let identity = joined(dir.path());
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&identity.dir, &link).unwrap();
        assert!(IdentityDir::open(&link).unwrap().load().unwrap().is_some());
        fs::set_permissions(&identity.dir, Permissions::from_mode(0o755)).unwrap();
        assert_matches!(IdentityDir::open(&link), Err(IdentityError::Exposed { mode: 0o755, .. }));
    }

    #[test]
    fn a_missing_part_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let identity = joined(dir.path());
        fs::remove_file(identity.ca_file()).unwrap();
        let refused = identity.load().unwrap_err().to_string();
        assert!(refused.contains("ca.crt is missing"), "{refused}");
    }

    #[test]
    fn a_certificate_for_another_key_is_not_stored() {
        let dir = tempfile::tempdir().unwrap();
        let identity = IdentityDir::open(dir.path().join("i")).unwrap();
        let ca = Authority::create(ClusterId(1), "t").unwrap();
        let stray = PrivateKey::generate().request();
        let certificate = ca.sign(&stray, NodeId(7), &NodeName::new("n7").unwrap()).unwrap();
        assert!(identity.store(&certificate, ca.certificate_pem()).is_err());
        assert!(identity.load().unwrap().is_none());
    }

    #[test]
    fn a_damaged_file_is_named_with_a_remedy() {
        for name in ["node.key", "node.crt", "ca.crt", "other-ca.crt"] {
            let dir = tempfile::tempdir().unwrap();
            let identity = joined(dir.path());
            fs::write(identity.dir.join(name), "garbage").unwrap();
            let refused = identity.load().unwrap_err().to_string();
            assert!(refused.contains(&format!("/{name}:")) && refused.contains("pkgctl cluster remove"), "{refused}");
        }
    }

    #[test]
    fn a_crash_during_a_replacement_leaves_the_new_identity() {
        let ca = Authority::create(ClusterId(1), "new").unwrap();
        let key = PrivateKey::generate();
        let certificate = ca.sign(&key.request(), NodeId(7), &NodeName::new("n7").unwrap()).unwrap();
        for written in 0..=3 {
            let dir = tempfile::tempdir().unwrap();
            let identity = joined(dir.path());
            let new = IdentityFiles {
                key: key.pem(),
                certificate: certificate.clone(),
                ca: ca.certificate_pem().to_owned(),
                other_ca: identity.contents().unwrap().map(|old| old.ca),
            };
            write(&identity.dir, &identity.pending_file(), &serde_json::to_vec(&new).unwrap(), KEY_MODE).unwrap();
            let parts = [("node.key", &new.key), ("ca.crt", &new.ca), ("node.crt", &new.certificate)];
            for (name, content) in &parts[..written] {
                fs::write(identity.dir.join(name), content).unwrap();
            }
            let trusted = || identity.load().unwrap().unwrap().authorities().cloned().collect::<Vec<_>>();
            let expected: Vec<_> = new.parse().unwrap().authorities().cloned().collect();
            assert_eq!((trusted(), expected.len()), (expected.clone(), 2));
            identity.finish_replacement().unwrap();
            assert_eq!((trusted(), identity.pending_file().exists()), (expected, false));
            identity.replace(&IdentityFiles { other_ca: None, ..new }).unwrap();
            assert_eq!((trusted().len(), fs::read_dir(&identity.dir).unwrap().count()), (1, 3));
        }
    }
}

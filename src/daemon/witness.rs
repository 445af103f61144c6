//! Marks a witness on disk, because its agent and keeper need the role before they have a log. A witness has no guard,
//! fork server or watchdog.

use anyhow::{Context, Result};

use crate::config::{Places, WITNESS_FILE};
use crate::host::keeper_link::end_keeper;
use crate::raft::store::disk::RealDisk;
use crate::raft::store::identity::write_file;

use super::member::KEEPER_ENDS_WITHIN;

/// Sets or clears the witness marker. If the role changes, the keeper is stopped so that it restarts in the new role.
pub(super) async fn mark(places: &Places, witness: bool) -> Result<()> {
    if places.is_witness() == witness {
        return Ok(());
    }
    if witness {
        let path = places.state_dir().join(WITNESS_FILE);
        write_file(&path, b"", &RealDisk).with_context(|| format!("cannot write {}", path.display()))?;
    } else {
        unmark(places)?;
    }
    let why = if witness { "this node is now a witness" } else { "this node can now run packages" };
    end_keeper(&places.keeper_socket(), why.to_owned(), KEEPER_ENDS_WITHIN).await;
    Ok(())
}

/// Removes the witness marker.
pub(super) fn unmark(places: &Places) -> Result<()> {
    let path = places.state_dir().join(WITNESS_FILE);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("cannot remove {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn witness_marker_follows_the_latest_role() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places::under(Some(dir.path()));
        std::fs::create_dir_all(places.state_dir()).unwrap();
        for witness in [false, true, true, false, false] {
            mark(&places, witness).await.unwrap();
            assert_eq!(places.is_witness(), witness);
        }
    }
}

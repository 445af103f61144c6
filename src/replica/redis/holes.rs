//! Removes the holes that a full disk leaves in an append-only file.
//!
//! After a partial write, Redis truncates the file, but continues at the old offset. The zeros in between prevent the next start,
//! although every command is there. `redis-check-aof --fix` would discard all commands after them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use crate::atomic_file::{AtomicFile, PRIVATE, sync_parent};

/// Longer than any header of a command or an argument, and than a timestamp.
const LINE_MAX_BYTES: u64 = 64;

/// Repairs the incremental files in the directory. Returns whether any had a hole.
pub(super) fn remove(directory: &Path) -> io::Result<bool> {
    let mut has_repaired = false;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if !path.to_string_lossy().ends_with(".incr.aof") {
            continue;
        }
        let holes = find(&mut BufReader::new(File::open(&path)?))?;
        if !holes.is_empty() {
            rewrite_without(&path, &holes)?;
            has_repaired = true;
        }
    }
    Ok(has_repaired)
}

/// The runs of zeros between commands, up to the first other damage. A value can contain zeros too.
fn find(file: &mut (impl BufRead + Seek)) -> io::Result<Vec<Range<u64>>> {
    let mut holes: Vec<Range<u64>> = Vec::new();
    let mut offset = 0;
    loop {
        let zeros = file.fill_buf()?.iter().take_while(|byte| **byte == 0).count();
        if zeros > 0 {
            file.consume(zeros);
            holes.push(offset..offset + zeros as u64);
            offset += zeros as u64;
            continue;
        }
        let Some(length) = skip_command(file)? else { return Ok(holes) };
        offset += length;
    }
}

/// Returns the length of the next command or annotation. None at the end of the file, or if it is malformed.
fn skip_command(file: &mut (impl BufRead + Seek)) -> io::Result<Option<u64>> {
    let header = read_line(file)?;
    let mut length = header.len() as u64;
    if header.starts_with(b"#") {
        return Ok(Some(length));
    }
    let Some(arguments) = number(&header, b'*') else { return Ok(None) };
    for _ in 0..arguments {
        let header = read_line(file)?;
        let Some(bytes) = number(&header, b'$') else { return Ok(None) };
        // The value ends with CRLF.
        file.seek_relative(i64::from(bytes) + 2)?;
        length += header.len() as u64 + u64::from(bytes) + 2;
    }
    Ok(Some(length))
}

fn read_line(file: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    file.take(LINE_MAX_BYTES).read_until(b'\n', &mut line)?;
    Ok(line)
}

fn number(line: &[u8], marker: u8) -> Option<u32> {
    str::from_utf8(line.strip_prefix(&[marker])?.strip_suffix(b"\r\n")?).ok()?.parse().ok()
}

fn rewrite_without(path: &Path, holes: &[Range<u64>]) -> io::Result<()> {
    let mut old = File::open(path)?;
    let new = AtomicFile::new(path, PRIVATE)?;
    let mut position = 0;
    for hole in holes {
        io::copy(&mut (&old).take(hole.start - position), &mut new.file())?;
        position = old.seek(SeekFrom::Start(hole.end))?;
    }
    io::copy(&mut old, &mut new.file())?;
    let metadata = old.metadata()?;
    fchown(new.file(), Some(metadata.uid()), Some(metadata.gid()))?;
    new.file().set_permissions(metadata.permissions())?;
    new.sync_and_commit()?;
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: &str = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\n\0\0\r\n\r\n";

    #[test]
    fn only_zeros_between_commands_are_removed() {
        let long_hole = "\0".repeat(20_000);
        for (before, after) in [
            (
                format!("{COMMAND}\0\0#TS:1\r\n{COMMAND}{long_hole}{COMMAND}*3\r"),
                format!("{COMMAND}#TS:1\r\n{COMMAND}{COMMAND}*3\r"),
            ),
            (format!("{COMMAND}{COMMAND}"), format!("{COMMAND}{COMMAND}")),
            (format!("*3\r\n\0\0{COMMAND}"), format!("*3\r\n\0\0{COMMAND}")),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("dump.rdb.aof.1.incr.aof");
            fs::write(&path, &before).unwrap();
            assert_eq!(remove(directory.path()).unwrap(), before != after);
            assert_eq!(fs::read_to_string(&path).unwrap(), after);
        }
    }
}

//! Reads the journal of units through `journalctl`, which also selects systemd's own messages about them.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::Semaphore;

use super::bond;
use crate::engine::WallMillis;
use crate::engine::reporting::package_log::format_timestamp;

/// Shorter than the time for which another node waits.
const READ_WITHIN: Duration = Duration::from_secs(4);
/// Limit on journalctl's output for one request. Its JSON is several times as long as the text.
const OUTPUT_MAX_BYTES: u64 = 16 << 20;

/// Reads the entries that follow the cursor `after`, or else the newest ones, until they have `max_bytes`. Returns them as lines, oldest
/// first, and the cursor of the newest.
pub(crate) async fn read(
    units: Vec<String>,
    after: Option<&str>,
    max_bytes: u64,
) -> Result<(Vec<String>, Option<String>), String> {
    static READERS: Semaphore = Semaphore::const_new(4);
    let read = async {
        let _permit = READERS.acquire().await;
        let with_job = move || units.into_iter().flat_map(|unit| [bond::service_of(&unit), unit]).collect::<Vec<_>>();
        let units = super::blocking(with_job).await?;
        run(&units, after, max_bytes).await.map_err(|error| format!("journalctl: {error}"))
    };
    tokio::time::timeout(READ_WITHIN, read).await.unwrap_or_else(|_| Err("journalctl timed out".to_owned()))
}

async fn run(units: &[String], after: Option<&str>, max_bytes: u64) -> io::Result<(Vec<String>, Option<String>)> {
    let mut journalctl = Command::new("journalctl")
        .args(["--quiet", "--all", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER,_COMM,_PID"])
        .args(units.iter().map(|unit| format!("--unit={unit}")))
        .arg(after.map_or_else(|| "--reverse".to_owned(), |cursor| format!("--cursor={cursor}")))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let stdout = journalctl.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut output = BufReader::new(stdout.take(OUTPUT_MAX_BYTES)).split(b'\n');
    let mut entries = Vec::new();
    let mut cursor = None;
    let mut size = 0;
    // Even a request for no text needs the newest cursor.
    while cursor.is_none() || size < max_bytes {
        let Some(json) = output.next_segment().await? else { break };
        let Ok(entry) = serde_json::from_slice::<Value>(&json) else { continue };
        // `--after-cursor` would skip an entry even if that of the cursor has been deleted.
        if after.is_some() && entry["__CURSOR"].as_str() == after {
            continue;
        }
        if after.is_some() || cursor.is_none() {
            cursor = entry["__CURSOR"].as_str().map(str::to_owned);
        }
        if size < max_bytes {
            let line = format_entry(&entry);
            size += line.len() as u64;
            entries.push(line);
        }
    }
    drop(output);
    if cursor.is_none() {
        let status = journalctl.wait().await?;
        if !status.success() {
            return Err(io::Error::other(status.to_string()));
        }
    }
    if after.is_none() {
        entries.reverse();
    }
    Ok((entries, cursor))
}

fn format_entry(entry: &Value) -> String {
    let micros: u64 = entry["__REALTIME_TIMESTAMP"].as_str().and_then(|text| text.parse().ok()).unwrap_or_default();
    let time = format_timestamp(WallMillis(micros / 1000));
    let name = entry["SYSLOG_IDENTIFIER"].as_str().or(entry["_COMM"].as_str()).unwrap_or("unknown");
    let pid = entry["_PID"].as_str().unwrap_or_default();
    let message = match &entry["MESSAGE"] {
        // journalctl writes a message with control characters or invalid UTF-8 as an array of bytes.
        Value::Array(items) => {
            let bytes: Vec<u8> = items.iter().filter_map(|item| u8::try_from(item.as_u64()?).ok()).collect();
            String::from_utf8_lossy_owned(bytes)
        }
        other => other.as_str().unwrap_or_default().to_owned(),
    };
    format!("{time} {name}[{pid}]: {}\n", message.trim_end_matches('\n'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_and_binary_messages_become_lines() {
        let entry =
            |message| json!({"__REALTIME_TIMESTAMP": "1500000", "_COMM": "shop", "_PID": "7", "MESSAGE": message});
        assert_eq!(format_entry(&entry(json!("up\n"))), "1970-01-01T00:00:01.500Z shop[7]: up\n");
        assert_eq!(format_entry(&entry(json!([97, 255, 27]))), "1970-01-01T00:00:01.500Z shop[7]: a\u{fffd}\u{1b}\n");
    }
}

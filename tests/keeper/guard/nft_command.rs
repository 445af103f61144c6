//! Runs `nft` in a test namespace, as an administrator would. Needs the nftables package. PKGCTL_NFT may list other
//! versions of the program, separated by colons.

use std::io::Write;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::thread;

use nix::sched::{CloneFlags, unshare};

/// The available `nft` programs. Reports a skip and returns `None` if there are none.
pub fn programs() -> Option<Vec<String>> {
    let further = std::env::var("PKGCTL_NFT").unwrap_or_default();
    let mut all: Vec<String> = further.split(':').filter(|path| !path.is_empty()).map(str::to_owned).collect();
    all.extend(
        ["nft", "/usr/sbin/nft"].into_iter().find(|nft| run(nft, &["--version"], "").is_ok()).map(str::to_owned),
    );
    if all.is_empty() {
        test_support::skip!("there is no nft here; install nftables");
        return None;
    }
    Some(all)
}

/// Runs `nft` in the calling thread's namespace. Returns its output, or its standard error on failure.
pub fn run(nft: &str, words: &[&str], input: &str) -> Result<String, String> {
    let pipes = || (Stdio::piped(), Stdio::piped(), Stdio::piped());
    let (stdin, stdout, stderr) = pipes();
    let child = Command::new(nft).args(words).stdin(stdin).stdout(stdout).stderr(stderr).spawn();
    let mut child = child.map_err(|e| e.to_string())?;
    // If it exits without reading, its standard error has the reason.
    let _ = child.stdin.take().expect("its input").write_all(input.as_bytes());
    let output = child.wait_with_output().map_err(|e| e.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Runs `nft` in a new network namespace that has only `lo`, as during early boot.
pub fn run_at_boot(nft: &str, words: &[&str], input: &str) -> Result<String, String> {
    thread::scope(|scope| {
        let task = scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace");
            run(nft, words, input)
        });
        task.join().expect("it did not panic")
    })
}

/// An unrelated table with a block list of the addresses with these numbers.
pub fn block_list(addresses: Range<u32>) -> String {
    let all: Vec<String> = addresses.map(|n| std::net::Ipv4Addr::from_bits(0x6440_0000 + n).to_string()).collect();
    format!(
        "table inet blocklist {{\n set bad {{ type ipv4_addr; elements = {{ {} }}; }}\n chain input {{ type filter hook \
         input priority 0; ip saddr @bad drop; }}\n}}\n",
        all.join(", ")
    )
}

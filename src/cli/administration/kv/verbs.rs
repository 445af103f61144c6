//! The subcommands, options and help examples of `pkgctl kv`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::engine::kv::{Compare, Key};
use crate::engine::{LogIndex, Token};
use crate::package::PackageName;

/// Examples for `--help`.
pub const EXAMPLES: &str = "\
Examples:
  pkgctl kv set app/url http://10.0.0.100/
  pkgctl kv get app/url
  pkgctl kv set app/cert @server.pem     read a file; - is standard input
  pkgctl kv set app/lock me --new        exit with 11 if the key exists
  pkgctl kv if app/limit lt 10 set 10    compare and set atomically
  pkgctl kv list app                     list the keys under app/
  pkgctl kv unset app/url
  pkgctl kv unset app --below            delete all keys under app/
  pkgctl kv list --values --from a --to m --limit 10
  pkgctl kv unset --from a --to m        delete from a up to but excluding m
  pkgctl kv noop                         commit a no-op log entry
  pkgctl kv watch app/                   print one line per change
  pkgctl kv save -o backup.kv            back up all keys
  pkgctl kv load backup.kv --check       preview a restore

Additional exit codes: 10 no such key, 11 key already exists, 12 condition
not met. See docs/reference/kv.md for the consistency guarantees.";

/// `pkgctl kv …`.
#[derive(Clone, Debug, Subcommand)]
pub enum Kv {
    /// Print a key's value
    Get(Get),
    /// Set a key's value
    Set(Set),
    /// Delete a key, a range of keys or, with --below, a directory
    Unset(Unset),
    /// List all keys, or those in a directory
    List(List),
    /// Set or delete a key if a comparison is true: `if KEY OP VALUE set NEW`
    If(If),
    /// Stream changes to all keys, one key or a directory (DIR/)
    Watch(WatchArgs),
    /// Write a point-in-time backup of all keys or of a directory
    Save(Save),
    /// Restore a backup written by `save`, after previewing the changes
    Load(Load),
    /// Commit a no-op entry to the Raft log and print its index
    Noop,
    /// Run a JSON transaction: check conditions and apply changes atomically
    Txn(TxnFile),
}

/// How much a read must show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ConsistencyArg {
    /// Read from the contacted node; the result may be out of date
    Stale,
    /// Read after catching up with the leader; this can miss the latest writes just after a leader change
    #[default]
    Default,
    /// Always include every acknowledged write (linearizable); fails without quorum
    Consistent,
}

impl ConsistencyArg {
    /// The value of the `level` query parameter.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// `pkgctl kv watch`.
#[derive(Clone, Debug, Parser)]
pub struct WatchArgs {
    /// A key, or a directory with a trailing / [default: all keys]
    #[arg(value_name = "KEY|DIR/")]
    pub path: Option<String>,
    /// Replay the changes after this revision first; each node keeps at most the latest 16,384 changes or 8 MiB
    #[arg(long, value_name = "REVISION")]
    pub after: Option<u64>,
}

/// On behalf of a package's owner.
#[derive(Clone, Debug, Default, Args)]
pub struct OwnerArgs {
    /// Write only if --token is the fencing token of this package's current owner
    #[arg(long)]
    pub package: Option<PackageName>,
    /// The fencing token [default: $PKG_TOKEN, which is set for the package's programs]
    #[arg(long, requires = "package", value_parser = token)]
    pub token: Option<Token>,
}

/// `pkgctl kv get`.
#[derive(Clone, Debug, Parser)]
pub struct Get {
    /// The key
    pub key: Key,
    /// The read consistency level
    #[arg(long, value_enum, default_value_t)]
    pub level: ConsistencyArg,
    /// Print the value without escaping, even on a terminal
    #[arg(long)]
    pub raw: bool,
}

/// `pkgctl kv set`.
#[derive(Clone, Debug, Parser)]
pub struct Set {
    /// The key
    pub key: Key,
    /// The value; @FILE reads it from a file, and - from standard input
    #[arg(allow_hyphen_values = true)]
    pub value: String,
    /// Treat VALUE literally, even if it is - or begins with @
    #[arg(long)]
    pub literal: bool,
    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "revision")]
    pub new: bool,
    /// Change the key only if it has this revision
    #[arg(long, value_name = "N", value_parser = index)]
    pub revision: Option<LogIndex>,
    /// The fencing token check
    #[command(flatten)]
    pub owner: OwnerArgs,
}

/// `pkgctl kv unset`.
#[derive(Clone, Debug, Parser)]
pub struct Unset {
    /// The key or, with --below, the directory (/ for all keys)
    #[arg(required_unless_present_any = ["from", "to"], conflicts_with_all = ["from", "to"])]
    pub key: Option<String>,
    /// Delete all keys under KEY, but not KEY itself
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub below: bool,
    /// Delete a range that starts at this key (inclusive); without --to, delete all later keys
    #[arg(long, value_name = "KEY")]
    pub from: Option<Key>,
    /// Delete a range that ends at this key (exclusive); without --from, delete all earlier keys
    #[arg(long, value_name = "KEY")]
    pub to: Option<Key>,
    /// Delete the key only if it has this revision
    #[arg(long, value_name = "N", value_parser = index, conflicts_with_all = ["below", "from", "to"])]
    pub revision: Option<LogIndex>,
    /// The fencing token check
    #[command(flatten)]
    pub owner: OwnerArgs,
}

/// `pkgctl kv list`.
#[derive(Clone, Debug, Parser)]
pub struct List {
    /// The directory [default: everything]
    pub dir: Option<String>,
    /// Print each key and its value, separated by a tab; binary values are escaped
    #[arg(long)]
    pub values: bool,
    /// Print at most N keys
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    pub from: Option<Key>,
    /// End at this key (exclusive)
    #[arg(long, value_name = "KEY")]
    pub to: Option<Key>,
    /// List only the direct children of the directory, with a trailing / on subdirectories; N must be 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=1))]
    pub depth: Option<u8>,
    /// The read consistency level
    #[arg(long, value_enum, default_value_t)]
    pub level: ConsistencyArg,
}

/// `pkgctl kv if`.
#[derive(Clone, Debug, Parser)]
pub struct If {
    /// The key
    pub key: Key,
    /// The comparison operator: = != < <= > >=, or eq ne lt le gt ge
    #[arg(value_name = "OP", value_parser = sign)]
    pub sign: Compare,
    /// The value to compare the key's value with; numerically if both are decimal numbers, otherwise bytewise
    #[arg(allow_hyphen_values = true)]
    pub value: String,
    /// The action to take if the comparison is true
    #[arg(value_enum)]
    pub act: ConditionalChange,
    /// The new value, for set
    #[arg(allow_hyphen_values = true, required_if_eq("act", "set"))]
    pub new: Option<String>,
    /// The fencing token check
    #[command(flatten)]
    pub owner: OwnerArgs,
}

/// What a condition is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConditionalChange {
    /// Set the key to NEW
    Set,
    /// Delete the key
    Unset,
}

/// `pkgctl kv save`.
#[derive(Clone, Debug, Parser)]
pub struct Save {
    /// A directory of keys, not the output file [default: all keys]
    pub dir: Option<String>,
    /// The file to create or replace, or - for standard output [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// The read consistency level
    #[arg(long, value_enum, default_value_t = ConsistencyArg::Consistent)]
    pub level: ConsistencyArg,
}

/// `pkgctl kv load`.
#[derive(Clone, Debug, Parser)]
pub struct Load {
    /// A backup written by `pkgctl kv save`
    pub file: PathBuf,
    /// Verify the file and preview the changes without applying them
    #[arg(long)]
    pub check: bool,
    /// Also delete keys that are not in the file, but only within the key directory that was backed up, and within
    /// --below
    #[arg(long)]
    pub replace: bool,
    /// Restore only the keys in this directory
    #[arg(long, value_name = "DIR")]
    pub below: Option<String>,
    /// Restore only the keys whose revision in the file is higher than this
    #[arg(long, value_name = "REVISION", value_parser = index, conflicts_with = "replace")]
    pub newer_than: Option<LogIndex>,
    /// Do not ask before values are overwritten or deleted
    #[arg(short, long)]
    pub yes: bool,
}

/// `pkgctl kv txn`.
#[derive(Clone, Debug, Parser)]
pub struct TxnFile {
    /// The JSON file that contains the transaction [default: standard input]
    #[arg(short, long)]
    pub file: Option<PathBuf>,
}

/// Parses a comparison operator, or lite-raft's name for it, which needs no shell quoting.
fn sign(given: &str) -> Result<Compare, String> {
    let sign = match given {
        "eq" | "==" => "=",
        "ne" => "!=",
        "lt" => "<",
        "le" => "<=",
        "gt" => ">",
        "ge" => ">=",
        other => other,
    };
    sign.parse()
}

fn index(given: &str) -> Result<LogIndex, String> {
    given.parse().map(LogIndex).map_err(|e| e.to_string())
}

fn token(given: &str) -> Result<Token, String> {
    given.parse().map(Token).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::cli::grammar::{Command, CommandLine};

    fn parsed(words: &[&str]) -> Kv {
        let words = ["pkgctl", "kv"].iter().chain(words);
        match CommandLine::try_parse_from(words).unwrap_or_else(|e| panic!("{e}")).command {
            Command::Kv(kv) => kv,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn conditions_are_read_as_lite_raft_writes_them() {
        for (word, sign) in
            [("=", Compare::Equal), ("ne", Compare::NotEqual), ("<=", Compare::AtMost), ("ge", Compare::AtLeast)]
        {
            let Kv::If(verb) = parsed(&["if", "key", word, "-5", "set", "-6"]) else { panic!("it is an if") };
            assert_eq!((verb.sign, verb.value.as_str(), verb.new.as_deref()), (sign, "-5", Some("-6")));
        }
        assert_matches!(parsed(&["if", "key", "=", "x", "unset"]), Kv::If(If { act: ConditionalChange::Unset, .. }));
        for words in [["if", "key", "~", "x", "set", "y"].as_slice(), &["if", "key", "=", "x", "set"]] {
            assert!(CommandLine::try_parse_from(["pkgctl", "kv"].iter().chain(words)).is_err(), "{words:?}");
        }
    }

    #[test]
    fn a_value_may_begin_with_a_hyphen_and_options_stay_options() {
        let Kv::Set(verb) = parsed(&["set", "n", "-5", "--new"]) else { panic!("it is a set") };
        assert_eq!((verb.value.as_str(), verb.new), ("-5", true));
        let Kv::Set(verb) = parsed(&["set", "--revision", "7", "n", "-"]) else { panic!("it is a set") };
        assert_eq!((verb.value.as_str(), verb.revision), ("-", Some(LogIndex(7))));
    }
}

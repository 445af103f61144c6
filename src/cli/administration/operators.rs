//! `pkgctl cluster client|role|clients|revoke`: certificates and roles for remote users.

use std::fs::{self, DirBuilder};
use std::num::NonZeroU32;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use clap::Parser;

use crate::api::route::Route;
use crate::api::types::ClientView;
use crate::api::types::credentials::{GrantRequest, Revoked};
use crate::api::types::{Changed, ClientIssued, ClientRequest};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::new_file;
use crate::cli::print::{Out, when};
use crate::engine::Reply;
use crate::engine::access::operator::{ClientName, Role};
use crate::net::identity::{Credentials, PrivateKey};
use crate::package::PackageName;

/// `pkgctl cluster client`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterClient {
    /// The remote user's name: a-z, 0-9 and hyphens, but no hyphen at either end
    pub name: ClientName,
    /// The directory to create for the certificate, its key and client.toml [default: ./pkgctl-NAME]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// viewer can see the cluster's state, but not logs or the key-value store; operator can also control
    /// packages (such as run, halt, move, restart and maintenance) and read their logs; admin is equivalent to root on
    /// every node. Required for a new user [default: the user's current role]
    #[arg(long, value_name = "viewer|operator|admin")]
    pub role: Option<Role>,
    /// Restrict the operator role to these packages [default: the user's current packages, or all for a new operator]
    #[arg(long, value_name = "P,P…", value_delimiter = ',', requires = "role")]
    pub packages: Vec<PackageName>,
    /// Remove an operator's restriction to some packages
    #[arg(long, requires = "role", conflicts_with = "packages")]
    pub all_packages: bool,
    /// Let the certificate expire after this time, such as 12h or 90d, or `never` [default: as the user's previous
    /// certificate, or never for a new user]
    #[arg(long, value_name = "TIME", value_parser = validity)]
    valid_for: Option<Validity>,
    /// Invalidate the user's earlier keys and join tokens, for example after a laptop was lost
    #[arg(long)]
    replace: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Validity {
    Seconds(NonZeroU32),
    Permanent,
}

fn validity(text: &str) -> Result<Validity, String> {
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(Validity::Permanent);
    }
    let seconds =
        crate::package::units::parse_duration(text.trim()).ok().and_then(|time| u32::try_from(time.as_secs()).ok());
    let seconds =
        seconds.and_then(NonZeroU32::new).ok_or("expected a duration from 1s to 100y, such as 90d, or `never`")?;
    Ok(Validity::Seconds(seconds))
}

/// `pkgctl cluster role`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterRole {
    /// The remote user
    pub name: ClientName,
    /// The new role, which applies to all of the user's certificates: viewer, operator or admin
    pub role: Role,
    /// Restrict the operator role to these packages [default: the user's current packages, or all for a new operator]
    #[arg(long, value_name = "P,P…", value_delimiter = ',')]
    pub packages: Vec<PackageName>,
    /// Remove an operator's restriction to some packages
    #[arg(long, conflicts_with = "packages")]
    pub all_packages: bool,
}

/// `pkgctl cluster revoke`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterRevoke {
    /// The remote user
    pub name: ClientName,
}

/// `pkgctl cluster client NAME`. The private key is generated locally and never sent.
pub(in crate::cli) async fn issue(client: &Client, out: &Out, verb: &ClusterClient) -> Result<(), Failed> {
    let name = &verb.name;
    if verb.role.is_none() && !verb.replace {
        refuse_new_user(client, name).await?;
    }
    let dir = verb.out.clone().unwrap_or_else(|| PathBuf::from(format!("pkgctl-{name}")));
    let fail = |what: &str, e: std::io::Error| Failed::usage(format!("cannot {what} {}: {e}", dir.display()));
    // Create the directory first, to avoid issuing a certificate that cannot be saved.
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|e| fail("create", e))?;
    if let Some(taken) = FILES.iter().map(|file| dir.join(file)).find(|file| file.exists()) {
        let text = format!("{} exists; choose another directory with --out; nothing was changed", taken.display());
        return Err(Failed::usage(text));
    }
    let key = PrivateKey::generate();
    let grant = verb.role.map(|role| granted(role, &verb.packages, verb.all_packages)).transpose()?;
    let can = match grant.as_ref().map(|grant| grant.role) {
        Some(Role::Viewer) => "can view the cluster's state",
        Some(Role::Operator) => "can run, stop and move the permitted packages",
        Some(Role::Admin) => "has the equivalent of root access on every node",
        None => "has this user's role",
    };
    let request = ClientRequest { request: key.request(), grant };
    let valid = match verb.valid_for {
        Some(Validity::Seconds(seconds)) => format!("&valid_s={seconds}"),
        Some(Validity::Permanent) => "&permanent=true".to_owned(),
        None => String::new(),
    };
    let target = Route::IssueClient.of(name).query(&format!("replace={}{valid}", verb.replace));
    let issued: ClientIssued = client.call(target, &request).await?;
    let ClientIssued { expires, replaced, ref warnings, .. } = issued;
    let checked = Credentials::parse(&issued.certificate, &key.pem(), &issued.authority);
    checked.map_err(|e| Failed::outcome(format!("the issued certificate is invalid: {e}")))?;
    let contents = [configuration(name, &issued), issued.certificate.clone(), key.pem(), issued.authority.clone()];
    for (file, content) in FILES.iter().zip(contents) {
        new_file::write(&dir.join(file), &content, new_file::PRIVATE).map_err(|e| fail("write to", e))?;
    }
    let place = fs::canonicalize(&dir).unwrap_or(dir);
    let place = place.display();
    out.say(&format!("issued a certificate for remote user {name}; the certificate and its key are in {place}"));
    if expires.is_some() {
        out.say(&format!("it expires at {}", when(expires)));
    } else {
        out.say("it never expires");
    }
    if replaced {
        out.say("the user's earlier keys and unused join tokens are now refused");
    }
    for warning in warnings {
        out.warn(warning);
    }
    out.progress(&format!(
        "copy the directory over a secure channel to ~/.config/pkgctl on the user's machine (anyone with the key \
         {can}), or test it here: pkgctl --client {place}/client.toml status"
    ));
    out.value(&serde_json::json!({
        "name": name,
        "directory": place.to_string(),
        "endpoints": issued.endpoints,
        "expires": expires,
        "warnings": warnings,
    }));
    Ok(())
}

/// Fails unless the user exists, because a new one needs a role.
async fn refuse_new_user(client: &Client, name: &ClientName) -> Result<(), Failed> {
    let users: Vec<ClientView> = client.get(Route::Clients).await?;
    if users.iter().any(|user| user.name == *name) {
        return Ok(());
    }
    let guess = intended_command(name.as_str()).map_or_default(|it| format!(". Did you mean `pkgctl cluster {it}`?"));
    Err(Failed::usage(format!(
        "'{name}' would be a new user, who needs --role viewer, operator or admin; nothing was changed{guess}"
    )))
}

/// The subcommand of `cluster` that someone who types `cluster client WORD` probably wants.
fn intended_command(word: &str) -> Option<&'static str> {
    match word {
        "list" | "ls" | "show" | "get" | "status" | "info" | "describe" => Some("clients"),
        "delete" | "del" | "remove" | "rm" | "revoke" | "disable" => Some("revoke NAME"),
        "add" | "create" | "new" | "issue" | "renew" => Some("client NAME"),
        "role" | "set" | "edit" | "update" => Some("role NAME ROLE"),
        "help" => Some("client --help"),
        _ => None,
    }
}

/// Validates the combination of a role and `--packages`.
fn granted(role: Role, packages: &[PackageName], all_packages: bool) -> Result<GrantRequest, Failed> {
    if role != Role::Operator && !packages.is_empty() {
        let text = "--packages applies only to the operator role; the viewer and admin roles always cover all packages; \
             nothing was changed";
        return Err(Failed::usage(text.to_owned()));
    }
    let is_named = all_packages || !packages.is_empty();
    Ok(GrantRequest { role, packages: is_named.then(|| packages.iter().cloned().collect()) })
}

/// `pkgctl cluster role NAME ROLE`.
pub async fn permit(client: &Client, out: &Out, verb: &ClusterRole) -> Result<(), Failed> {
    let name = &verb.name;
    let grant = granted(verb.role, &verb.packages, verb.all_packages)?;
    let changed: Changed = client.call(Route::SetClientRole.of(name), &grant).await?;
    let users: Vec<ClientView> = client.after_change().get(Route::Clients).await?;
    let user = users.iter().find(|user| user.name == *name);
    let role = user.map_or_else(|| verb.role.word().to_owned(), |user| user.operator.grant.to_string());
    out.say(&format!("remote user {name} now has the role {role}, for all certificates in that name"));
    out.value(&changed);
    Ok(())
}

const FILES: [&str; 4] = ["client.toml", "client.crt", "client.key", "ca.crt"];

fn configuration(name: &ClientName, issued: &ClientIssued) -> String {
    let endpoints: Vec<String> = issued.endpoints.iter().map(|at| format!("    \"{at}\",\n")).collect();
    format!(
        "# pkgctl client configuration for user {name}; install it in ~/.config/pkgctl.\n# Endpoints are tried \
         in order; paths are relative to this file.\nendpoints = [\n{}]\ncertificate = \"client.crt\"\nkey = \
         \"client.key\"\nca = \"ca.crt\"\n",
        endpoints.concat()
    )
}

/// `pkgctl cluster clients`.
pub async fn list(client: &Client, out: &Out) -> Result<(), Failed> {
    let operators: Vec<ClientView> = client.get(Route::Clients).await?;
    out.value(&operators);
    if operators.is_empty() {
        out.say("no client certificates have been issued; create one with `pkgctl cluster client NAME --role ROLE`");
        return Ok(());
    }
    let row = |view: &ClientView| {
        let expires = if view.outdated { "old CA".to_owned() } else { when(view.expires) };
        let revoked = view.operator.revoked.map_or_else(|| "-".to_owned(), |at| when(Some(at)));
        vec![view.name.to_string(), when(Some(view.operator.since)), revoked, view.operator.grant.to_string(), expires]
    };
    out.table(&["USER", "SINCE", "REVOKED", "ROLE", "EXPIRES"], &operators.iter().map(row).collect::<Vec<_>>());
    for view in &operators {
        if let Some(renewal) = &view.renewal {
            out.say(&format!("to renew the certificate of {}, run `{renewal}`", view.name));
        }
    }
    Ok(())
}

/// `pkgctl cluster revoke NAME`.
pub async fn revoke(client: &Client, out: &Out, verb: &ClusterRevoke) -> Result<(), Failed> {
    let name = &verb.name;
    let empty = serde_json::json!({});
    let revoked: Revoked = client.call(Route::RevokeClient.of(name), &empty).await?;
    match revoked.changed.reply {
        Reply::Already => out.say(&format!("remote user {name} is already revoked")),
        _ => out.say(&format!(
            "remote user {name} is revoked: its certificates are now rejected, and the name cannot be reused"
        )),
    }
    if revoked.tokens_cancelled {
        out.say("any unused join tokens that the user created are cancelled");
    } else {
        out.warn(
            "join tokens that the user created stay valid for up to an hour, because not all members are upgraded",
        );
    }
    out.value(&revoked);
    Ok(())
}

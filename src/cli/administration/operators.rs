//! `pkgctl cluster client|role|clients|revoke`: certificates and roles for remote users.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use clap::Parser;

use crate::api::types::{Changed, ClientIssued, ClientRequest, ClientView};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::new_file;
use crate::cli::print::{Out, when};
use crate::engine::Reply;
use crate::engine::operator::{ClientName, Grant, Role};
use crate::net::identity::{Credentials, PrivateKey};
use crate::package::PackageName;

/// `pkgctl cluster client`.
#[derive(Debug, Parser)]
pub struct ClusterClient {
    /// The remote user's name: a-z, 0-9 and hyphens, but no hyphen at either end
    pub name: ClientName,
    /// The directory to create for the certificate, its key and client.toml [default: ./pkgctl-NAME]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// viewer can see the cluster's state, but not logs or the key-value store; operator can also control
    /// packages (such as run, halt,
    /// move, restart and maintenance) and read their logs; admin is equivalent to root on every node [default: the
    /// user's current role, or admin for a new user]
    #[arg(long, value_name = "viewer|operator|admin")]
    pub role: Option<Role>,
    /// Restrict the operator role to these packages; setting a role without this option removes any restriction
    #[arg(long, value_name = "P,P…", value_delimiter = ',', requires = "role")]
    pub packages: Vec<PackageName>,
}

/// `pkgctl cluster role`.
#[derive(Debug, Parser)]
pub struct ClusterRole {
    /// The remote user
    pub name: ClientName,
    /// The new role, which applies to all of the user's certificates: viewer, operator or admin
    pub role: Role,
    /// Restrict the operator role to these packages; setting a role without this option removes any restriction
    #[arg(long, value_name = "P,P…", value_delimiter = ',')]
    pub packages: Vec<PackageName>,
}

/// `pkgctl cluster revoke`.
#[derive(Debug, Parser)]
pub struct ClusterRevoke {
    /// The remote user
    pub name: ClientName,
}

/// `pkgctl cluster client NAME`. The private key is generated locally and never sent.
pub async fn issue(client: &Client, out: &Out, verb: &ClusterClient) -> Result<(), Failed> {
    let name = &verb.name;
    let dir = verb.out.clone().unwrap_or_else(|| PathBuf::from(format!("pkgctl-{name}")));
    let fail = |what: &str, e: std::io::Error| Failed::usage(format!("cannot {what} {}: {e}", dir.display()));
    // Create the directory first, to avoid issuing a certificate that cannot be saved.
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|e| fail("create", e))?;
    if let Some(taken) = FILES.iter().map(|file| dir.join(file)).find(|file| file.exists()) {
        let text = format!("{} exists; choose another directory with --out; nothing was changed", taken.display());
        return Err(Failed::usage(text));
    }
    let key = PrivateKey::generate();
    let grant = verb.role.map(|role| granted(role, &verb.packages)).transpose()?;
    let can = match grant.as_ref().map(|grant| grant.role) {
        Some(Role::Viewer) => "can view the cluster's state",
        Some(Role::Operator) => "can run, stop and move the permitted packages",
        Some(Role::Admin) => "has the equivalent of root access on every node",
        None => "has this user's role; for a new user, that is the equivalent of root access on every node",
    };
    let request = ClientRequest { request: key.request(), grant };
    let issued: ClientIssued = client.call("PUT", &format!("/v1/cluster/clients/{name}"), &request).await?;
    let checked = Credentials::parse(&issued.certificate, &key.pem(), &issued.authority);
    checked.map_err(|e| Failed::outcome(format!("the issued certificate is invalid: {e}")))?;
    let contents = [configuration(name, &issued), issued.certificate.clone(), key.pem(), issued.authority.clone()];
    for (file, content) in FILES.iter().zip(contents) {
        new_file::write(&dir.join(file), &content, new_file::PRIVATE).map_err(|e| fail("write to", e))?;
    }
    let place = fs::canonicalize(&dir).unwrap_or(dir);
    let place = place.display();
    out.say(&format!("issued a certificate for remote user {name}; the certificate and its key are in {place}"));
    out.progress(&format!(
        "copy the directory over a secure channel to ~/.config/pkgctl on the user's machine (anyone with the key \
         {can}), or test it here: pkgctl --client {place}/client.toml status"
    ));
    out.value(&serde_json::json!({"name": name, "directory": place.to_string(), "endpoints": issued.endpoints}));
    Ok(())
}

/// Validates the combination of a role and `--packages`.
fn granted(role: Role, packages: &[PackageName]) -> Result<Grant, Failed> {
    if role != Role::Operator && !packages.is_empty() {
        let text = "--packages applies only to the operator role; the viewer and admin roles always cover all packages; \
             nothing was changed";
        return Err(Failed::usage(text.to_owned()));
    }
    Ok(Grant { role, packages: packages.iter().cloned().collect() })
}

/// `pkgctl cluster role NAME ROLE`.
pub async fn permit(client: &Client, out: &Out, verb: &ClusterRole) -> Result<(), Failed> {
    let name = &verb.name;
    let grant = granted(verb.role, &verb.packages)?;
    let changed: Changed = client.call("PUT", &format!("/v1/cluster/clients/{name}/role"), &grant).await?;
    out.say(&format!("remote user {name} now has the role {}, for all certificates in that name", verb.role.word()));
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
    let operators: Vec<ClientView> = client.get("/v1/cluster/clients").await?;
    out.value(&operators);
    if operators.is_empty() {
        out.say("no client certificates have been issued; create one with `pkgctl cluster client NAME`");
        return Ok(());
    }
    let row = |view: &ClientView| {
        let revoked = view.operator.revoked.map_or_else(|| "-".to_owned(), |at| when(Some(at)));
        let Grant { role, packages } = &view.operator.grant;
        let named = if packages.is_empty() {
            String::new()
        } else {
            format!(" of {}", packages.iter().map(PackageName::as_str).collect::<Vec<_>>().join(", "))
        };
        vec![view.name.to_string(), when(Some(view.operator.since)), revoked, format!("{}{named}", role.word())]
    };
    out.table(&["USER", "SINCE", "REVOKED", "ROLE"], &operators.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

/// `pkgctl cluster revoke NAME`.
pub async fn revoke(client: &Client, out: &Out, verb: &ClusterRevoke) -> Result<(), Failed> {
    let name = &verb.name;
    let empty = serde_json::json!({});
    let changed: Changed = client.call("DELETE", &format!("/v1/cluster/clients/{name}"), &empty).await?;
    match changed.reply {
        Reply::Already => out.say(&format!("remote user {name} is already revoked")),
        _ => out.say(&format!(
            "remote user {name} is revoked: its certificates are now rejected, and the name cannot be reused"
        )),
    }
    out.value(&changed);
    Ok(())
}

//! `pkgctl cluster erase`: deletes the secrets that a node keeps after it has left a cluster.

use clap::Parser;

use super::standalone::{NODE, typed};
use crate::api::route::Route;
use crate::api::types::Status;
use crate::api::types::credentials::Erased;
use crate::cli::client::Client;
use crate::cli::confirm::Typed;
use crate::cli::exit::Failed;
use crate::cli::print::Out;

/// Erase the data and secrets of the clusters that this node no longer belongs to
///
/// On a removed node, deletes its store, keys, history and shared secret. On a member, deletes only the stores that it has
/// archived from earlier memberships. The files are not overwritten, so wipe a disk that leaves your control.
#[derive(Debug, Parser)]
#[command(name = "erase")]
pub struct Erase {
    #[command(flatten)]
    typed: Typed,
}

pub(in crate::cli) async fn erase(client: &Client, out: &Out, verb: &Erase) -> Result<(), Failed> {
    client.on_this_node("cluster erase")?;
    let status: Status = client.get(Route::Status).await?;
    let node = &status.node;
    let ask = format!("To permanently erase the package definitions, keys and secrets of {node}'s former clusters");
    typed(out, &verb.typed, NODE, node.as_str(), &ask)?;
    let erased: Erased = client.call(Route::Erase, &serde_json::json!({})).await?;
    for path in &erased.erased {
        out.say(&format!("erased {}", path.display()));
    }
    if let Some(cluster) = &status.cluster {
        let text = format!(
            "{node} still has the store and secrets of cluster {}, because it considers itself a member. To erase those, \
             first run `pkgctl cluster remove {node}` or, without quorum, `pkgctl cluster leave`",
            cluster.name
        );
        if erased.erased.is_empty() {
            return Err(Failed::rejected(format!("nothing was changed: {text}")));
        }
        out.warn(&text);
    } else {
        out.say(&format!(
            "{node} has no cluster data; agent.toml, package logs and files that packages refer to remain"
        ));
    }
    out.value(&erased);
    Ok(())
}

//! The routes of a member node, one file per topic. Every change is submitted as a command through the backend.

mod anonymous;
mod audit;
mod backup;
mod body;
mod ca_rotation;
mod clients;
mod cluster;
mod confirm_off;
mod definition;
mod description;
mod diagnostics;
mod fence;
mod hand_over;
mod hosts;
mod incidents;
mod kv;
mod local;
mod log;
mod maintenance;
mod methods;
mod metrics;
mod nodes;
mod outcome;
mod outdated_units;
mod overview;
mod packages;
mod page;
mod permits;
mod plain;
mod plan;
mod preflight;
mod processes;
mod raft;
mod replicas;
mod revisions;
mod roll;
mod rollout;
mod status;
mod suggestions;
mod switchover;
mod sync;
mod tokens;
mod two_node;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::middleware;
use axum::{Extension, Router};

use super::backend::Backend;
use super::failure::ApiError;
use super::route::Route;
use super::types::backup::SETTINGS_MAX_BYTES;

pub use body::{Body, By};
pub use cluster::Leaving;
pub use description::describe;
pub(crate) use hosts::KnownHosts;
pub use incidents::incidents_of;
pub(crate) use kv::APPLIED;
pub(crate) use local::erase_route;
pub use local::{LocalBackend, local_routes};
pub(crate) use log::NEXT_CURSOR;
pub(crate) use log::{NEXT_OFFSET, read_log};
pub(crate) use methods::Serve;
pub(crate) use nodes::TermRequest;
pub(crate) use page::page_routes;
pub(crate) use plain::plain_routes;
pub(crate) use plain::status_routes;
pub(crate) use roll::{lead_roll, obstacle_to_downtime, wait_change};
pub use status::status_of;
pub(crate) use switchover::WithEffects;
pub(crate) use tokens::token_command;

/// Longest body accepted, in bytes.
const BODY_MAX_BYTES: usize = 1 << 20;

/// Builds the router of a member node. The listener adds a [`Caller`] to every request.
pub fn routes<D: Backend>(backend: D) -> Router {
    let routes = Router::new()
        .serve(Route::Description, description::describe)
        .serve(Route::Status, status::status::<D>)
        .serve(Route::Changes, status::changes::<D>)
        .serve(Route::Metrics, metrics::metrics::<D>)
        .serve(Route::Whoami, permits::whoami::<D>)
        .serve(Route::Overview, overview::overview_route::<D>)
        .serve(Route::Outcome, outcome::outcome::<D>)
        .serve(Route::Plan, plan::plan::<D>)
        .serve(Route::PlanDefinition, plan::of_definition::<D>)
        .serve(Route::PlanBatch, plan::of_batch::<D>)
        .serve(Route::Diagnostics, diagnostics::collect::<D>)
        .serve(Route::FileReport, diagnostics::files::<D>)
        .serve(Route::Redact, diagnostics::redact::<D>)
        .serve(Route::Incidents, incidents::list::<D>)
        .serve(Route::HistoryGaps, incidents::gaps::<D>)
        .serve(Route::Audit, incidents::changes::<D>)
        .serve(Route::DefinePackage, packages::define::<D>)
        .serve(Route::Package, packages::show::<D>)
        .serve(Route::DeletePackage, packages::delete::<D>)
        .serve(Route::PackageRevisions, revisions::list::<D>)
        .serve(Route::PackageOwner, packages::owner::<D>)
        .serve(Route::PackageView, packages::view::<D>)
        .serve(Route::CheckPackage, packages::examine::<D>)
        .serve(Route::RunPackage, packages::run::<D>)
        .serve(Route::StopPackage, packages::stop::<D>)
        .serve(Route::MovePackage, switchover::switch::<D>)
        .serve(Route::ClearPackage, packages::clear::<D>)
        .serve(Route::RestartPackage, rollout::restart::<D>)
        .serve(Route::PackageRollout, rollout::status::<D>)
        .serve(Route::ReloadPackage, processes::reload::<D>)
        .serve(Route::Roll, roll::view::<D>)
        .serve(Route::BeginRoll, roll::begin::<D>)
        .serve(Route::PlanRoll, roll::preview::<D>)
        .serve(Route::ResumeRoll, roll::resume::<D>)
        .serve(Route::AbortRoll, roll::abort::<D>)
        .serve(Route::RollOutput, roll::output::<D>)
        .serve(Route::PlanSync, sync::plan::<D>)
        .serve(Route::SyncFiles, sync::sync::<D>)
        .serve(Route::PackageNamespace, processes::namespace::<D>)
        .serve(Route::SeedPackage, replicas::seed::<D>)
        .serve(Route::RebuildReplica, replicas::rebuild::<D>)
        .serve(Route::AdoptReplica, replicas::adopt::<D>)
        .serve(Route::Readiness, packages::readiness::<D>)
        .serve(Route::Replicas, replicas::list::<D>)
        .serve(Route::PackageWhy, plan::why::<D>)
        .serve(Route::PackageLog, log::log::<D>)
        .serve(Route::InitCluster, cluster::member_already)
        .serve(Route::JoinCluster, cluster::member_already)
        .serve(Route::IssueToken, tokens::issue::<D>)
        .serve(Route::Tokens, tokens::list::<D>)
        .serve(Route::CancelToken, tokens::cancel::<D>)
        .serve(Route::Backup, backup::backup::<D>)
        .serve_limited(Route::Restore, SETTINGS_MAX_BYTES, backup::restore::<D>)
        .serve(Route::RemoveNode, cluster::remove::<D>)
        .serve(Route::KeepNode, cluster::keep::<D>)
        .serve(Route::SetProfile, cluster::set_profile::<D>)
        .serve(Route::TwoNode, two_node::show::<D>)
        .serve(Route::SetTwoNode, two_node::set::<D>)
        .serve(Route::PairGateways, two_node::gateways::<D>)
        .serve(Route::Tune, cluster::tune::<D>)
        .serve(Route::RotateKey, cluster::rotate_key::<D>)
        .serve(Route::CaRotation, ca_rotation::show::<D>)
        .serve(Route::RotateCa, ca_rotation::begin::<D>)
        .serve(Route::Clients, clients::list::<D>)
        .serve(Route::IssueClient, clients::issue::<D>)
        .serve(Route::RevokeClient, clients::revoke::<D>)
        .serve(Route::SetClientRole, clients::set_role::<D>)
        .serve(Route::Raft, raft::show::<D>)
        .serve(Route::StepDown, raft::step_down::<D>)
        .serve(Route::StartElection, raft::stand::<D>)
        .serve(Route::ConfirmUnlistedOff, local::confirm_unlisted::<D>)
        .serve(Route::EndStandalone, local::end_standalone::<D>)
        .serve(Route::Fences, fence::list::<D>)
        .serve(Route::SetFence, fence::set::<D>)
        .serve(Route::DeleteFence, fence::delete::<D>)
        .serve(Route::FenceDevices, fence::devices::<D>)
        .serve(Route::AddFenceDevice, fence::add::<D>)
        .serve(Route::TestFence, fence::test::<D>)
        .serve(Route::PowerOn, fence::on::<D>)
        .serve(Route::OrderFence, fence::order::<D>)
        .serve(Route::ConfirmFence, fence::confirm::<D>)
        .serve(Route::TestNotifications, cluster::test_notifications::<D>)
        .serve(Route::DrainNode, nodes::drain::<D>)
        .serve(Route::UndrainNode, nodes::undrain::<D>)
        .serve(Route::SetCapacities, nodes::set_capacities::<D>)
        .serve(Route::BeginNodeMaintenance, maintenance::begin_node::<D>)
        .serve(Route::EndNodeMaintenance, maintenance::end_node::<D>)
        .serve(Route::BeginPackageMaintenance, maintenance::begin_package::<D>)
        .serve(Route::EndPackageMaintenance, maintenance::end_package::<D>)
        .serve(Route::Maintenance, maintenance::list::<D>)
        .serve(Route::BeginMaintenance, maintenance::begin_all::<D>)
        .serve(Route::EndMaintenance, maintenance::end_all::<D>)
        .serve(Route::KeepRunning, maintenance::keep_running::<D>)
        .serve(Route::BeginKeepRunning, maintenance::begin_keep_running::<D>)
        .serve(Route::EvacuateNode, cluster::leave::<D>)
        .merge(kv::routes())
        .merge(kv::raft_stores())
        .route_layer(middleware::from_fn_with_state(backend.clone(), suggestions::suggest::<D>))
        .route_layer(middleware::from_fn_with_state(backend.clone(), permits::permit::<D>))
        .layer(Extension(Arc::<overview::OverviewCache>::default()));
    with_defaults(routes).with_state(backend)
}

/// The response to an unsupported HTTP method.
pub async fn no_such_method() -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "no_such_method", "method not allowed for this route")
}

/// Adds the fallbacks for unknown routes and methods, the default body size limit and the audit log.
fn with_defaults<D: Backend>(routes: Router<D>) -> Router<D> {
    routes
        .fallback(async || {
            ApiError::new(
                StatusCode::NOT_FOUND,
                "no_such_route",
                format!("there is no such route in the API; see GET {}", Route::Description.pattern()),
            )
        })
        .method_not_allowed_fallback(no_such_method)
        .layer(DefaultBodyLimit::max(BODY_MAX_BYTES))
        .layer(middleware::from_fn(audit::log))
}

//! The routes behind `pkgctl node roll`.
//!
//! - `plan`: the order and its switchovers. `conditions`: what each step waits for. `leader`: ends the steps.

mod conditions;
mod leader;
mod plan;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

pub(crate) use self::leader::{lead_roll, obstacle_to_downtime, wait_change};
use super::body::{Body, By, PathName, node};
use super::nodes::TERM_MAX_MS;
use super::packages::change;
use super::status::status_of;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::roll::{COMMAND_TIMEOUT, RollBegun, RollOutput, RollPlan, RollRequest, RollView, WAIT_TIMEOUT};
use crate::engine::Command;
use crate::engine::membership::roll::{RollChange, RollOrder};
use crate::engine::reporting::notice::Severity;
use crate::package::Millis;

const COMMAND_MAX_BYTES: usize = 16 << 10;

/// `POST /v1/roll/plan`.
pub(super) async fn preview<D: Backend>(
    State(backend): State<D>,
    Body(request): Body<RollRequest>,
) -> Result<Json<RollPlan>, ApiError> {
    order_of(request)?;
    backend.linearize().await?;
    Ok(Json(plan::plan(&backend, &status_of(&backend).await)?))
}

/// `POST /v1/roll`.
pub(super) async fn begin<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<RollRequest>,
) -> Result<Json<RollBegun>, ApiError> {
    let order = order_of(request)?;
    backend.linearize().await?;
    let status = status_of(&backend).await;
    let plan = plan::plan(&backend, &status)?;
    let nodes = plan.nodes.iter().map(|turn| turn.node.clone()).collect();
    let begin = RollChange::Begin { order, nodes, baseline: conditions::baseline(&status) };
    let Json(changed) = change(&backend, Command::ChangeRoll(Box::new(begin)), by).await?;
    Ok(Json(RollBegun { id: changed.index, plan }))
}

/// `GET /v1/roll`.
pub(super) async fn view<D: Backend>(State(backend): State<D>) -> Result<Json<RollView>, ApiError> {
    backend.linearize().await?;
    let view = backend.read(|state| {
        let roll = state.roll.as_ref()?;
        Some(RollView::of(roll, state.node_named(roll.node()).is_some_and(|node| state.drained.contains_key(&node))))
    });
    view.map(Json).ok_or_else(|| not_found("this cluster has had no roll".to_owned()))
}

/// `POST /v1/roll/resume`. The operator has seen the present warnings, so they no longer hold up the roll.
pub(super) async fn resume<D: Backend>(State(backend): State<D>, by: By) -> Result<Json<Changed>, ApiError> {
    backend.linearize().await?;
    let mut baseline = conditions::baseline(&status_of(&backend).await);
    baseline.retain(|_, severity| *severity < Severity::Critical);
    baseline.extend(backend.read(|state| state.roll.as_ref().map_or_default(|roll| roll.baseline.clone())));
    change(&backend, Command::ChangeRoll(Box::new(RollChange::Resume { baseline })), by).await
}

/// `POST /v1/roll/abort`.
pub(super) async fn abort<D: Backend>(State(backend): State<D>, by: By) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::ChangeRoll(Box::new(RollChange::Abort)), by).await
}

/// `GET /v1/roll/output/N`. No leader is needed.
pub(super) async fn output<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
) -> Result<Json<RollOutput>, ApiError> {
    let name = node(&given)?;
    let _ = backend.catch_up().await;
    let run = backend.read(|state| state.node_named(&name).zip(state.roll.as_ref()?.runs.get(&name).copied()));
    let (node, run) =
        run.ok_or_else(|| not_found(format!("no command of the latest roll, if there was one, has run on {name}")))?;
    let output = backend.roll_output(node, run).await;
    output.map(Json).map_err(|why| ApiError::conflict(format!("cannot read the output on {name}: {why}")))
}

fn not_found(message: String) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "no_roll", message)
}

fn order_of(RollRequest { command, reboot, timeout_ms, wait_timeout_ms }: RollRequest) -> Result<RollOrder, ApiError> {
    let refuse = |why: &str| Err(ApiError::bad_request(format!("{why}; nothing was changed")));
    if command.is_empty() && !reboot {
        return refuse("a roll needs a command, a reboot, or both");
    }
    if command.first().is_some_and(String::is_empty) || command.iter().any(|word| word.contains('\0')) {
        return refuse("the command's name is empty, or an argument contains NUL");
    }
    if command.iter().map(|word| word.len() + 1).sum::<usize>() > COMMAND_MAX_BYTES {
        return refuse("the command is longer than 16 KiB; install it as a script");
    }
    if timeout_ms.iter().chain(&wait_timeout_ms).any(|ms| !(1000..=TERM_MAX_MS).contains(ms)) {
        return refuse("a time limit must be between 1 s and one year");
    }
    let command_timeout = timeout_ms.map_or(COMMAND_TIMEOUT, Millis);
    Ok(RollOrder { command, reboot, command_timeout, wait_timeout: wait_timeout_ms.map_or(WAIT_TIMEOUT, Millis) })
}

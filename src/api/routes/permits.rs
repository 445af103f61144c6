//! Authorization. Each route requires the role in its row of the table; any other request requires admin.

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header::CONTENT_LENGTH;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::TryStreamExt;

use super::body::{By, PathName};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::route::Route;
use crate::api::types::Asker;
use crate::engine::access::operator::{Grant, Role};
use crate::engine::reporting::output::hidden;
use crate::net::http::Caller;
use crate::net::identity::Subject;

/// The role that a route requires, and whether an operator's grant must also cover the package in the path.
fn required_role(method: &Method, pattern: &str) -> (Role, bool) {
    let role = Route::with_pattern(method, pattern).map_or(Role::Admin, Route::role);
    (role, role == Role::Operator)
}

/// The caller's permissions. Access to the agent's local socket is equivalent to root.
fn grant<D: Backend>(backend: &D, caller: Option<&Caller>) -> Grant {
    let viewer = || Grant { role: Role::Viewer, ..Grant::default() };
    match caller {
        Some(Caller::Local { .. } | Caller::Remote(Subject::Node(_))) => Grant::default(),
        Some(Caller::Remote(Subject::Client(name))) => backend
            .read(|state| state.operators.get(name).map(|operator| operator.grant.clone()))
            .unwrap_or_else(viewer),
        Some(Caller::Plain { .. }) | None => viewer(),
    }
}

/// Middleware that rejects an unauthorized request before the handler runs.
pub async fn permit<D: Backend>(State(backend): State<D>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let granted = grant(&backend, parts.extensions.get::<Caller>());
    let route = parts.extensions.get::<MatchedPath>().map_or_default(|path| path.as_str().to_owned());
    let (role, of_package) = required_role(&parts.method, &route);
    let mut refused = (granted.role < role).then(|| format!("the {} role is required", role.word()));
    if refused.is_none() && of_package && granted.role == Role::Operator && granted.is_limited() {
        let package = PathName::from_request_parts(&mut parts, &()).await.map_or_default(|PathName(name)| name);
        let may = granted.packages.iter().any(|one| one.as_str() == package);
        refused = (!may).then(|| "your role does not cover this package".to_owned());
    }
    let Some(why) = refused else {
        let reads_output =
            granted.role == Role::Admin || (granted.role == Role::Operator && (of_package || !granted.is_limited()));
        parts.extensions.insert(granted);
        let answer = next.run(Request::from_parts(parts, body)).await;
        return if reads_output { answer } else { without_output(answer).await };
    };
    let who = match parts.extensions.get::<Caller>() {
        Some(Caller::Remote(Subject::Client(name))) => format!("remote user {name} ({})", granted.role.word()),
        Some(caller) => caller.to_string(),
        None => "an unknown user".to_owned(),
    };
    let text = format!(
        "permission denied for {who}: {why}. Nothing was changed; an admin can grant access (`pkgctl cluster role \
         --help`)"
    );
    ApiError::new(StatusCode::FORBIDDEN, "not_permitted", text).into_response()
}

/// Marks a streamed JSON array. Each chunk is empty, the closing bracket, or a `[` or `,` followed by whole items.
#[derive(Clone, Copy)]
pub(super) struct WholeValues;

/// Removes quoted program output from a response.
pub(crate) async fn without_output(answer: Response) -> Response {
    let (mut parts, body) = answer.into_parts();
    if parts.extensions.get::<WholeValues>().is_some() {
        return Response::from_parts(parts, Body::from_stream(body.into_data_stream().map_ok(hide_output)));
    }
    let Ok(whole) = to_bytes(body, usize::MAX).await else {
        return ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the response was truncated")
            .into_response();
    };
    parts.headers.remove(CONTENT_LENGTH);
    Response::from_parts(parts, hide_output(whole).into())
}

fn hide_output(json: Bytes) -> Bytes {
    match std::str::from_utf8(&json) {
        Ok(text) if text.contains('‹') => hidden(text).into(),
        Ok(_) | Err(_) => json,
    }
}

/// Whether the caller is an admin. False for a request that did not pass through the authorization middleware.
pub(crate) fn is_admin(granted: Option<&Extension<Grant>>) -> bool {
    granted.is_some_and(|Extension(grant)| grant.role == Role::Admin)
}

/// `GET /v1/whoami`.
pub(crate) async fn whoami<D: Backend>(State(backend): State<D>, By(who): By, request: Request) -> Json<Asker> {
    Json(Asker { who, grant: grant(&backend, request.extensions().get::<Caller>()), now: backend.wall() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::Value;

    use super::*;

    /// The routes open to non-admins, listed manually so that access cannot widen by accident.
    const LESS_THAN_ADMIN: &[(&str, &str, Role)] = &[
        ("get", "/metrics", Role::Viewer),
        ("get", "/v1/openapi.json", Role::Viewer),
        ("get", "/v1/whoami", Role::Viewer),
        ("get", "/v1/status", Role::Viewer),
        ("get", "/v1/overview", Role::Viewer),
        ("get", "/v1/changes", Role::Viewer),
        ("get", "/v1/cluster/two-node", Role::Viewer),
        ("get", "/v1/incidents", Role::Viewer),
        ("get", "/v1/history/gaps", Role::Viewer),
        ("get", "/v1/audit", Role::Viewer),
        ("get", "/v1/packages/{name}/revisions", Role::Viewer),
        ("get", "/v1/plan", Role::Viewer),
        ("post", "/v1/outcome", Role::Viewer),
        ("get", "/v1/raft", Role::Viewer),
        ("get", "/v1/fences", Role::Viewer),
        ("get", "/v1/fences/{name}/devices", Role::Viewer),
        ("get", "/v1/readiness", Role::Viewer),
        ("get", "/v1/replicas", Role::Viewer),
        ("get", "/v1/maintenance", Role::Viewer),
        ("get", "/v1/maintenance/keep-running", Role::Viewer),
        ("get", "/v1/packages/{name}", Role::Viewer),
        ("get", "/v1/packages/{name}/view", Role::Viewer),
        ("get", "/v1/packages/{name}/owner", Role::Viewer),
        ("get", "/v1/packages/{name}/rollout", Role::Viewer),
        ("get", "/v1/packages/{name}/why", Role::Viewer),
        ("get", "/v1/packages/{name}/log", Role::Operator),
        ("post", "/v1/packages/{name}/run", Role::Operator),
        ("post", "/v1/packages/{name}/stop", Role::Operator),
        ("post", "/v1/packages/{name}/move", Role::Operator),
        ("post", "/v1/packages/{name}/clear", Role::Operator),
        ("post", "/v1/packages/{name}/restart", Role::Operator),
        ("post", "/v1/packages/{name}/reload", Role::Operator),
        ("post", "/v1/packages/{name}/check", Role::Operator),
        ("post", "/v1/packages/{name}/maintenance", Role::Operator),
        ("delete", "/v1/packages/{name}/maintenance", Role::Operator),
    ];

    #[test]
    fn every_route_requires_its_listed_role() {
        let described: Value = serde_json::from_str(include_str!("../openapi.json")).unwrap();
        let mut listed: BTreeMap<(String, String), Role> =
            LESS_THAN_ADMIN.iter().map(|(method, route, role)| (((*method).into(), (*route).into()), *role)).collect();
        for (route, item) in described["paths"].as_object().unwrap() {
            for method in item.as_object().unwrap().keys() {
                let role = listed.remove(&(method.clone(), route.clone())).unwrap_or(Role::Admin);
                let method: Method = method.to_uppercase().parse().unwrap();
                assert_eq!(required_role(&method, &route.replace("{key}", "{*key}")).0, role, "{method} {route}");
            }
        }
        assert!(listed.is_empty(), "no such routes: {listed:?}");
    }

    #[test]
    fn head_requires_the_role_of_get_and_an_unknown_route_requires_admin() {
        assert_eq!(required_role(&Method::HEAD, "/v1/packages/{name}/log"), (Role::Operator, true));
        assert_eq!(required_role(&Method::POST, "/v1/status"), (Role::Admin, false));
        assert_eq!(required_role(&Method::GET, "/v1/unknown"), (Role::Admin, false));
    }
}
